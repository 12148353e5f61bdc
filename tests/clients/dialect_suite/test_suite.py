"""Collects the dialect suite from the installed SQLAlchemy."""

from sqlalchemy.testing.suite import *

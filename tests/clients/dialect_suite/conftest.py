"""Loads SQLAlchemy's pytest plugin."""

import warnings

from sqlalchemy.dialects.postgresql import provision
from sqlalchemy.testing import warnings as testing_warnings
from sqlalchemy.testing.plugin.pytestplugin import *

# The plugin would install citext and hstore, which the dialect suite does not use.
provision._extensions.clear()

# The plugin turns warnings into errors. This one only says that the server is older than PostgreSQL 18.
install_filters = testing_warnings.setup_filters


def setup_filters():
    install_filters()
    warnings.filterwarnings("ignore", "Computed column .* is being created as 'STORED'")


testing_warnings.setup_filters = setup_filters

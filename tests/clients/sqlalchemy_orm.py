"""Migrates a schema with Alembic's autogenerate, and uses it through SQLAlchemy's ORM."""

import contextlib
import datetime
import decimal
import pathlib
import sys
import uuid

import sqlalchemy as sa
from alembic import command, config
from sqlalchemy import orm
from sqlalchemy.dialects import postgresql

ENVIRONMENT = """
from alembic import context
given = context.config.attributes
with given["engine"].connect() as connection:
    context.configure(connection, target_metadata=given["metadata"], compare_server_default=True)
    with context.begin_transaction():
        context.run_migrations()
"""


class Base(orm.DeclarativeBase):
    pass


class Site(Base):
    __tablename__ = "sites"
    id = sa.Column(sa.Integer, primary_key=True)
    code = sa.Column(sa.String(4), nullable=False, unique=True, comment="Short name")
    state = sa.Column(sa.String(10), server_default="open")
    devices = orm.relationship("Device", passive_deletes="all", order_by="Device.id")


class Device(Base):
    __tablename__ = "devices"
    __table_args__ = (sa.CheckConstraint("watts > 0", name="positive"),)
    id = sa.Column(sa.BigInteger, sa.Identity(start=10), primary_key=True)
    site = sa.Column(sa.ForeignKey("sites.id", ondelete="CASCADE"), index=True)
    watts = sa.Column(sa.Integer, server_default="5")
    token = sa.Column(sa.Uuid)
    seen = sa.Column(sa.DateTime)
    period = sa.Column(sa.Interval)
    gain = sa.Column(sa.Float)
    price = sa.Column(sa.Numeric(8, 2))
    ports = sa.Column(sa.ARRAY(sa.Integer))
    details = sa.Column(postgresql.JSONB)


def migrate():
    """Generates and applies a revision, and checks that no difference from the models remains."""
    with contextlib.redirect_stdout(sys.stderr):
        command.revision(settings, autogenerate=True)
        command.upgrade(settings, "head")
        command.check(settings)


def reflect():
    inspector = sa.inspect(engine)
    for table in sorted(inspector.get_table_names()):
        print(table, *inspector.get_columns(table), sep="\n")
        print(inspector.get_pk_constraint(table), inspector.get_foreign_keys(table), sep="\n")
        print(inspector.get_indexes(table), inspector.get_check_constraints(table), sep="\n")


def write_rows(session):
    device = Device(
        token=uuid.UUID(int=7),
        seen=datetime.datetime.fromisoformat("2026-01-01 23:59:59.999999"),
        period=datetime.timedelta(days=1, microseconds=5),
        gain=1234567.891,
        price=decimal.Decimal("1.50"),
        ports=[1, None],
        details={"a": [1]},
    )
    session.add_all([Site(code="köln", devices=[device, Device(watts=9)]), Site(code="oslo", devices=[Device()])])
    session.commit()
    for invalid in [Site(code="oslo"), Device(watts=0), Device(site=99)]:
        try:
            with session.begin_nested():
                session.add(invalid)
        except sa.exc.IntegrityError as error:
            print(error.orig.sqlstate)
    session.get(Device, device.id, with_for_update=True).watts += 1
    upsert = postgresql.insert(Site).values(code="köln")
    session.execute(upsert.on_conflict_do_update(index_elements=["code"], set_={"state": "shut"}))
    session.delete(session.scalar(sa.select(Site).filter_by(code="oslo")))
    session.commit()
    for site in session.scalars(sa.select(Site).options(orm.joinedload(Site.devices))).unique():
        print(site.id, site.state, [device.watts for device in site.devices])


engine = sa.create_engine("postgresql+psycopg://")
settings = config.Config("alembic.ini", stdout=sys.stderr, attributes={"engine": engine, "metadata": Base.metadata})
with contextlib.redirect_stdout(sys.stderr):
    command.init(config.Config("alembic.ini"), "migrations")
pathlib.Path("migrations/env.py").write_text(ENVIRONMENT)
migrate()
with orm.Session(engine) as session:
    write_rows(session)

Device.floor = sa.Column(sa.Integer, nullable=False, server_default="7")
Device.__table__.c.watts.nullable = False
Device.__table__.append_constraint(sa.UniqueConstraint("site", "token", name="one_token"))
Site.__table__.c.code.type = sa.String(20)
migrate()
reflect()
with engine.connect() as connection:
    print(*connection.execute(sa.select(Device).order_by(Device.id)), sep="\n")
command.downgrade(settings, "base")
reflect()

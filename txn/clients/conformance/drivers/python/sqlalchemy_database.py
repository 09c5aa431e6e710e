"""The variants `sqlalchemy`, on psycopg, PyMySQL or sqlite3, `sqlalchemy-pg8000`, and `sqlalchemy-async`, on asyncpg."""

from contextlib import asynccontextmanager
from pathlib import Path

from checkback._coroutines import resolve
from database import PSYCOPG_OPTIONS, Database, enter
from sqlalchemy import MetaData, String, create_engine, make_url, text
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, sessionmaker

POOL = {"pool_size": 32, "pool_pre_ping": True}

ALEMBIC_ENVIRONMENT = """
from alembic import context
with context.config.attributes["engine"].connect() as connection:
    context.configure(connection=connection)
    with context.begin_transaction():
        context.run_migrations()
"""
ALEMBIC_REVISION = """
import checkback.alembic
revision = "1"
down_revision = None
def upgrade():
    checkback.alembic.upgrade(1)
    checkback.alembic.upgrade(2)
"""


class Base(DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "orders"

    order_key: Mapped[str] = mapped_column(String(100), primary_key=True)


class SqlAlchemyDatabase(Database):
    autocommit_advice = "use another isolation level"

    def __init__(self, url):
        # The drivers do not know sqlx's query parameters.
        self.engine = self.create_engine(make_url(url).set(query={}))
        maker = async_sessionmaker if self.is_async else sessionmaker
        self.autocommit = maker(self.engine.execution_options(isolation_level="AUTOCOMMIT"))
        self.session = maker(self.engine)
        self.begin = self.session.begin

    def create_engine(self, url):
        if url.drivername == "sqlite":
            return create_engine(url)
        if url.drivername.startswith("postgres"):
            return create_engine(url.set(drivername="postgresql+psycopg"), connect_args=PSYCOPG_OPTIONS, **POOL)
        return create_engine(url.set(drivername="mysql+pymysql"), connect_args={"ssl_disabled": True}, **POOL)

    @asynccontextmanager
    async def begin_lazily(self):
        async with enter(self.session()) as session:
            yield session
            await resolve(session.commit())

    async def insert_order(self, session, key):
        session.add(Order(order_key=key))

    async def execute(self, session, statement):
        return await resolve(session.execute(text(statement)))

    def savepoint(self, session):
        return session.begin_nested()

    def roll_back(self, session):
        return session.rollback()

    def wrong_argument(self, session):
        return self.engine

    def migrate(self, directory):
        from alembic import autogenerate, command, config, migration
        from checkback.alembic import include_name

        Path(directory, "env.py").write_text(ALEMBIC_ENVIRONMENT)
        Path(directory, "versions").mkdir()
        Path(directory, "versions", "checkback_tables.py").write_text(ALEMBIC_REVISION)
        configuration = config.Config(attributes={"engine": self.engine})
        configuration.set_main_option("script_location", directory)
        for _ in range(2):
            command.upgrade(configuration, "head")
        for options, touches_ours in [({}, True), ({"include_name": include_name}, False)]:
            with self.engine.connect() as connection:
                context = migration.MigrationContext.configure(connection, opts=options)
                changes = str(autogenerate.compare_metadata(context, MetaData()))
            assert "orders" in changes and ("checkback_" in changes) == touches_ours, changes


class Pg8000Database(SqlAlchemyDatabase):
    def create_engine(self, url):
        return create_engine(url.set(drivername="postgresql+pg8000"), connect_args={"ssl_context": False}, **POOL)


class AsyncSqlAlchemyDatabase(SqlAlchemyDatabase):
    is_async = True

    def create_engine(self, url):
        return create_async_engine(url.set(drivername="postgresql+asyncpg"), connect_args={"ssl": False}, **POOL)

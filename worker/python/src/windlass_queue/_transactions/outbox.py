"""Inserts jobs into the outbox table through the application's own database connection.

Drivers are recognised by the names of their classes, so none of them is a dependency.
"""

import uuid
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Any, NamedTuple

from .._core import OutgoingJob, encode_json, with_namespace, without_none
from .._errors import WindlassError


class Row(NamedTuple):
    """A row of the outbox, as `Enqueueable.row` and `Windlass.message_row` return it.

    It has the parameters for `INSERT INTO windlass_outbox (id, job) VALUES (%s::uuid, %s::json)`.
    """

    id: str
    """The job's id, as text."""
    job: str
    """The job, as JSON text."""


def row_of(job: OutgoingJob[Any], namespace: str | None) -> Row:
    """Returns the row for a job or message that has its id."""
    if job.must_route:
        raise ValueError("must_route cannot be used in a transaction, because the message is routed after the commit")
    if uuid.UUID(str(job.id)).version == 7:
        advice = "pass it as idempotency_key instead of id"
        raise ValueError(f"the outbox refuses the id {job.id}, because it is a UUID of version 7; {advice}")
    body = job._body() if namespace is None else with_namespace(job._body(), namespace)
    body |= without_none({"publish": job.topic, "exchange": job.exchange})
    return Row(str(job.id), encode_json(body).decode())


# Two arrays make one statement for any number of rows. The job is cast from text, so that a
# JSON codec of the driver does not encode it a second time.
_INSERT = (
    "INSERT INTO windlass_outbox (id, job) SELECT CAST(id AS uuid), CAST(job AS json) "
    "FROM unnest(CAST({} AS text[]), CAST({} AS text[])) AS new_rows (id, job)"
)
_UNDEFINED_TABLE = "42P01"
#: The status that libpq reports outside a transaction.
_IDLE = 0

_Columns = tuple[list[str], list[str]]


def _classes(value: object) -> list[str]:
    """Returns `package.Class` for the class of `value` and its bases."""
    # Unlike type(), __class__ sees through the proxies of tracing libraries.
    return [f"{c.__module__.partition('.')[0]}.{c.__name__}" for c in value.__class__.__mro__]


def _require_postgresql(database: str) -> None:
    if database != "postgresql":
        raise TypeError(f"tx must be connected to PostgreSQL, not to {database}")


def _statement_for(cursor: object) -> str:
    is_raw = "psycopg.RawCursorMixin" in _classes(cursor)
    return _INSERT.format("$1", "$2") if is_raw else _INSERT.format("%s", "%s")


def _is_idle(connection: Any) -> bool:
    """Whether a driver's connection would commit a statement at once. It sends none."""
    if hasattr(connection, "is_in_transaction"):
        return not connection.is_in_transaction()
    status = getattr(getattr(connection, "info", None), "transaction_status", _IDLE)
    return bool(getattr(connection, "autocommit", False)) and status == _IDLE


def _in_transaction(connection: Any, columns: _Columns) -> Iterator[_Columns]:
    """Yields the parameters of each statement to run, and raises instead of inserting outside a transaction."""
    if _is_idle(connection):
        yield [], []  # SQLAlchemy and psycopg 2 begin a transaction only with its first statement.
        if _is_idle(connection):
            problem = "tx is in autocommit mode and has no open transaction, so a rollback could not remove the job"
            raise ValueError(f"{problem}; begin a transaction, or pass tx=False to send the job at once")
    yield columns


def _database(connection: Any) -> str | None:
    """Returns the name of the database, if the driver reports it. asyncpg has no public attribute for it."""
    name = getattr(getattr(connection, "info", None), "dbname", None)
    return name or getattr(getattr(connection, "_params", None), "database", None)


def _psycopg(connection: Any, columns: _Columns) -> str | None:
    with connection.cursor() as cursor:
        for values in _in_transaction(connection, columns):
            cursor.execute(_statement_for(cursor), values)
    return _database(connection)


async def _async_psycopg(connection: Any, columns: _Columns) -> str | None:
    async with connection.cursor() as cursor:
        for values in _in_transaction(connection, columns):
            await cursor.execute(_statement_for(cursor), values)
    return _database(connection)


async def _asyncpg(connection: Any, columns: _Columns) -> str | None:
    for values in _in_transaction(connection, columns):
        await connection.execute(_INSERT.format("$1", "$2"), *values)
    return _database(connection)


def _django(connection: Any, columns: _Columns) -> None:
    """Returns no name, because Django's checks compare the database."""
    _require_postgresql(connection.vendor)
    with connection.cursor() as cursor:
        is_intended = hasattr(connection, "may_autocommit")  # With the option `always_outbox`.
        for values in [columns] if is_intended else _in_transaction(connection.connection, columns):
            cursor.execute(_statement_for(cursor), values)


def _sqlalchemy(connection: Any, columns: _Columns) -> str | None:
    from sqlalchemy import text

    _require_postgresql(connection.dialect.name)
    driver = connection.connection.driver_connection
    for ids, jobs in _in_transaction(driver, columns):
        connection.execute(text(_INSERT.format(":ids", ":jobs")), {"ids": ids, "jobs": jobs})
    return _database(driver)


def _session(session: Any, columns: _Columns) -> str | None:
    from sqlalchemy import table
    from sqlalchemy.exc import UnboundExecutionError

    session = session() if callable(session) else session  # A scoped session returns the current one.
    try:
        # A session with replicas chooses by the statement. SQLAlchemy's recipe recognises an UPDATE, but no INSERT.
        connection = session.connection(bind_arguments={"clause": table("windlass_outbox").update()})
    except UnboundExecutionError:
        # The attribute is public only from SQLAlchemy 2.1.
        binds = set((getattr(session, "binds", None) or getattr(session, "_Session__binds", {})).values())
        if len(binds) != 1:
            advice = 'pass session.connection(bind_arguments={"mapper": Order}) for the one that has the outbox'
            raise TypeError(f"tx is a session with {len(binds)} databases; {advice}") from None
        connection = session.connection(bind_arguments={"bind": binds.pop()})
    return _sqlalchemy(connection, columns)


async def _async_sqlalchemy(connection: Any, columns: _Columns) -> Any:
    return await connection.run_sync(_sqlalchemy, columns)


async def _async_session(session: Any, columns: _Columns) -> Any:
    return await (session() if callable(session) else session).run_sync(_session, columns)


_Driver = Callable[[Any, _Columns], Any]

_SYNC_DRIVERS: dict[str, _Driver] = {
    "django.BaseDatabaseWrapper": _django,
    "django.ConnectionProxy": _django,
    "psycopg.Connection": _psycopg,
    "psycopg2.connection": _psycopg,
    "sqlalchemy.Connection": _sqlalchemy,
    "sqlalchemy.Session": _session,
    "sqlalchemy.scoped_session": _session,
}
_ASYNC_DRIVERS: dict[str, _Driver] = {
    "asyncpg.Connection": _asyncpg,
    "asyncpg.PoolConnectionProxy": _asyncpg,
    "psycopg.AsyncConnection": _async_psycopg,
    "sqlalchemy.AsyncConnection": _async_sqlalchemy,
    "sqlalchemy.AsyncSession": _async_session,
    "sqlalchemy.async_scoped_session": _async_session,
}

# Cursors and transaction objects, each with the attribute that holds its connection or session.
_CONNECTION_ATTRIBUTES = {
    "django.CursorWrapper": "db",
    "psycopg.BaseCursor": "connection",
    "psycopg.BaseTransaction": "connection",
    "psycopg2.cursor": "connection",
    "sqlalchemy.AsyncSessionTransaction": "session",
    "sqlalchemy.AsyncTransaction": "connection",
    "sqlalchemy.SessionTransaction": "session",
    "sqlalchemy.Transaction": "connection",
}

_POOLS = {
    "asyncpg.Pool",
    "django.ConnectionHandler",
    "psycopg2.AbstractConnectionPool",
    "psycopg_pool.BasePool",
    "sqlalchemy.AsyncEngine",
    "sqlalchemy.Engine",
    "sqlalchemy.Pool",
    "sqlalchemy.async_sessionmaker",
    "sqlalchemy.sessionmaker",
}


def _find_driver(tx: object, *, is_async: bool) -> tuple[_Driver, object]:
    """Returns the function that inserts rows, and the connection or session to call it with."""
    drivers = _ASYNC_DRIVERS if is_async else _SYNC_DRIVERS
    for name in _classes(tx):
        if name in drivers:
            return drivers[name], tx
        if name in _CONNECTION_ATTRIBUTES:
            return _find_driver(getattr(tx, _CONNECTION_ATTRIBUTES[name]), is_async=is_async)
    raise TypeError(_explain_refusal(tx))


def async_connection(tx: object) -> object:
    """Returns the asynchronous connection or session that `tx` stands for, or `None` for any other value."""
    try:
        connection = _find_driver(tx, is_async=True)[1]
    except TypeError:
        return None
    return connection() if callable(connection) else connection  # A scoped session returns the current one.


def _explain_refusal(tx: object) -> str:
    names = _classes(tx)
    if _POOLS.intersection(names):
        return (
            f"tx cannot be a {names[0]}, because the job would not be part of your transaction; "
            "pass the session or connection on which the transaction is open"
        )
    if _ASYNC_DRIVERS.keys() & names:
        return f"tx is an asynchronous {names[0]}: await aenqueue, aenqueue_many or apublish"
    if _SYNC_DRIVERS.keys() & names:
        return (
            f"tx is a synchronous {names[0]}: call enqueue, enqueue_many or publish "
            "in the thread that runs the transaction"
        )
    return (
        "tx must be a PostgreSQL session or connection of SQLAlchemy, psycopg, asyncpg or Django, "
        f"not a {names[0]}; with another driver, insert the values of row() yourself"
    )


@contextmanager
def _explaining_missing_table() -> Iterator[None]:
    try:
        yield
    except Exception as error:
        # SQLAlchemy and Django raise their own errors from those of the driver.
        for cause in (error, error.__cause__):
            if _UNDEFINED_TABLE in (getattr(cause, "sqlstate", ""), getattr(cause, "pgcode", "")):
                raise WindlassError(
                    "the table windlass_outbox does not exist in this database or its search path; "
                    "create it with the statement that `windlass outbox sql` prints, "
                    "or in Django with `manage.py migrate`",
                    "no_outbox",
                ) from error
        raise


def _columns(jobs: Iterable[OutgoingJob[Any]], namespace: str | None) -> _Columns:
    rows = [row_of(job, namespace) for job in jobs]
    return [row.id for row in rows], [row.job for row in rows]


def insert(tx: object, jobs: Iterable[OutgoingJob[Any]], namespace: str | None) -> str | None:
    """Inserts the jobs in order, in the transaction that is open on `tx`. Returns the name of the database."""
    driver, connection = _find_driver(tx, is_async=False)
    with _explaining_missing_table():
        database: str | None = driver(connection, _columns(jobs, namespace))
    return database


async def ainsert(tx: object, jobs: Iterable[OutgoingJob[Any]], namespace: str | None) -> str | None:
    """Like `insert`, for an asynchronous session or connection."""
    driver, connection = _find_driver(tx, is_async=True)
    with _explaining_missing_table():
        database: str | None = await driver(connection, _columns(jobs, namespace))
    return database

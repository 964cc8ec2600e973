"""Runs a program of OpenStack from its Python package: service.py MODULE ARGUMENT..."""

import importlib
import sys
from typing import Any


def queue_for_sqlite() -> None:
    """Make transactions wait for each other. SQLite fails one at once if it has read before another has written."""
    import sqlalchemy

    @sqlalchemy.event.listens_for(sqlalchemy.engine.Engine, "before_cursor_execute", retval=True)
    def begin_immediately(conn: Any, cursor: Any, statement: str, parameters: Any, *rest: Any) -> tuple[str, Any]:
        return "BEGIN IMMEDIATE" if statement == "BEGIN" else statement, parameters


def serve_keystone(port: int) -> None:
    from wsgiref.simple_server import make_server
    from keystone.server import wsgi

    make_server("127.0.0.1", port, wsgi.initialize_public_application()).serve_forever()


if __name__ == "__main__":
    name = sys.argv.pop(1)
    if name == "keystone":
        serve_keystone(int(sys.argv.pop()))
    program = importlib.import_module(name)
    if not name.endswith("manage"):
        queue_for_sqlite()
    sys.exit(program.main())

# SPDX-License-Identifier: Apache-2.0
"""Runs SQL in DuckDB, with Iceberg's extension, and prints the rows. DuckDB's own command line takes the same SQL.

Needs `pip install duckdb duckdb-extension-avro duckdb-extension-httpfs duckdb-extension-iceberg`, all in one version.
"""

import importlib.resources
import sys

import duckdb


def connect():
    """Loads the extensions from their packages, so that DuckDB downloads nothing."""
    connection = duckdb.connect(config={"autoinstall_known_extensions": False})
    for name in ("avro", "httpfs", "iceberg"):
        folder = importlib.resources.files(f"duckdb_extension_{name}") / "extensions" / f"v{duckdb.__version__}"
        connection.load_extension(str(folder / f"{name}.duckdb_extension"))
    return connection


if __name__ == "__main__":
    for row in connect().execute(sys.argv[1]).fetchall():
        print(*row)

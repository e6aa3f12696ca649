// SPDX-License-Identifier: Apache-2.0

import java.math.BigDecimal;
import java.sql.Connection;
import java.sql.DatabaseMetaData;
import java.sql.DriverManager;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.sql.Timestamp;
import java.time.Instant;
import java.util.ArrayList;
import java.util.List;

/** Reads the topic `orders` of served.py through PostgreSQL's JDBC driver. Arguments: the URL and the user. */
public class Jdbc {
    public static void main(String[] arguments) throws SQLException {
        try (Connection connection = DriverManager.getConnection(arguments[0], arguments[1], System.getenv("PGPASSWORD"))) {
            equal(connection.isValid(60), true, "the ping");
            equal(connection.getTransactionIsolation(), Connection.TRANSACTION_READ_COMMITTED, "the isolation");
            metadata(connection.getMetaData());
            prepared(connection);
            inParts(connection);
            timeout(connection);
        }
    }

    static void metadata(DatabaseMetaData metadata) throws SQLException {
        ResultSet tables = metadata.getTables(null, null, "%", new String[] {"TABLE"});
        equal(column(tables, "TABLE_NAME"), List.of("orders"), "the tables");
        ResultSet columns = metadata.getColumns(null, "public", "orders", "%");
        List<String> described = new ArrayList<>();
        while (columns.next()) {
            described.add(columns.getString("COLUMN_NAME") + " " + columns.getString("TYPE_NAME"));
        }
        List<String> wanted = List.of("id int8", "city text", "paid bool", "_timestamp timestamptz");
        equal(described.containsAll(wanted), true, "the columns " + described);
        equal(column(metadata.getPrimaryKeys(null, "public", "orders"), "COLUMN_NAME"), List.of(), "the keys");
        equal(column(metadata.getSchemas(), "TABLE_SCHEM").contains("public"), true, "the schemas");
    }

    /** The driver names the statement at its fifth use, and then asks for binary values. */
    static void prepared(Connection connection) throws SQLException {
        String text = "SELECT id, _timestamp, ? FROM orders WHERE id >= ? AND city <> ? AND _timestamp <= ?";
        try (PreparedStatement statement = connection.prepareStatement(text)) {
            for (int id = 0; id < 8; id++) {
                Timestamp time = Timestamp.from(Instant.parse("2026-01-01T00:00:00Z").plusSeconds(30L * id));
                statement.setBigDecimal(1, new BigDecimal("-0.05"));
                statement.setInt(2, id);
                statement.setString(3, "Paris");
                statement.setTimestamp(4, time);
                ResultSet result = statement.executeQuery();
                equal(result.next(), true, "a row for " + id);
                equal(List.of(result.getInt(1), result.getTimestamp(2)), List.of(id, time), "the row");
                equal(result.getBigDecimal(3), new BigDecimal("-0.05"), "the decimal");
                equal(result.next(), false, "a second row for " + id);
            }
        }
    }

    /** The result is endless, so only a portal that stops after each part can give its first rows. */
    static void inParts(Connection connection) throws SQLException {
        connection.setAutoCommit(false);
        try (Statement statement = connection.createStatement()) {
            statement.setFetchSize(100);
            ResultSet result = statement.executeQuery("SELECT value FROM generate_series(1, 1000000000000)");
            for (long value = 1; value <= 250; value++) {
                result.next();
                equal(result.getLong(1), value, "the value");
            }
        }
        connection.commit();
    }

    static void timeout(Connection connection) throws SQLException {
        try (Statement statement = connection.createStatement()) {
            statement.setQueryTimeout(1);
            statement.executeQuery("SELECT max(value % 7) FROM generate_series(1, 1000000000000)");
            throw new AssertionError("an endless query has ended");
        } catch (SQLException error) {
            equal(error.getSQLState(), "57014", "the state of " + error);
        }
    }

    static List<String> column(ResultSet result, String name) throws SQLException {
        List<String> values = new ArrayList<>();
        while (result.next()) {
            values.add(result.getString(name));
        }
        return values;
    }

    static void equal(Object seen, Object wanted, String what) {
        if (!seen.equals(wanted)) {
            throw new AssertionError(what + ": " + seen + ", and not " + wanted);
        }
    }
}

// SPDX-License-Identifier: Apache-2.0

import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.sql.Connection;
import java.sql.DatabaseMetaData;
import java.sql.DriverManager;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.List;

/** Calls every method of DatabaseMetaData, and prints one line for each row. Arguments: the URL, the user, a table. */
public class Metadata {
    public static void main(String[] arguments) throws Exception {
        try (Connection connection = DriverManager.getConnection(arguments[0], arguments[1], System.getenv("PGPASSWORD"))) {
            for (Method method : DatabaseMetaData.class.getDeclaredMethods()) {
                try {
                    print(method.getName(), method.invoke(connection.getMetaData(), valuesFor(method, arguments[2])));
                } catch (InvocationTargetException error) {
                    print(method.getName(), "fails: " + error.getCause().toString().replace('\n', ' '));
                }
            }
        }
    }

    /** The texts that a method takes start with a catalog, a schema and a name. Null stands for any. */
    static Object[] valuesFor(Method method, String table) {
        List<Object> values = new ArrayList<>();
        for (Class<?> type : method.getParameterTypes()) {
            if (type == int.class) {
                values.add(0);
            } else if (type == boolean.class) {
                values.add(false);
            } else {
                values.add(values.size() == 1 ? "public" : values.size() == 2 ? table : null);
            }
        }
        return values.toArray();
    }

    static void print(String method, Object answer) throws SQLException {
        if (!(answer instanceof ResultSet)) {
            System.out.println(method + "|" + answer);
            return;
        }
        ResultSet rows = (ResultSet) answer;
        while (rows.next()) {
            StringBuilder line = new StringBuilder(method);
            for (int column = 1; column <= rows.getMetaData().getColumnCount(); column++) {
                line.append('|').append(rows.getString(column));
            }
            System.out.println(line);
        }
    }
}

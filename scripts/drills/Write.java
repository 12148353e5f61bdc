/** Runs a statement through pgjdbc: java Write.java URL STATEMENT. */
class Write {
    public static void main(String[] arguments) throws Exception {
        try (var connection = java.sql.DriverManager.getConnection(arguments[0])) {
            connection.createStatement().execute(arguments[1]);
        }
    }
}

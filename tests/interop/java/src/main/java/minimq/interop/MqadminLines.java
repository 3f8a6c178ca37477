package minimq.interop;

import java.util.Scanner;

/** Runs each line of standard input with the stock tool, and then prints END. A JVM for each would take seconds. */
public final class MqadminLines {
    public static void main(String[] arguments) throws Exception {
        System.setErr(System.out);
        for (Scanner lines = new Scanner(System.in); lines.hasNextLine(); ) {
            Mqadmin.runTool(lines.nextLine().split(" "));
            System.out.println("\nEND");
        }
        System.exit(0);
    }
}

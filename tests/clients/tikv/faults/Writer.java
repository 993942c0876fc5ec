import java.util.HashMap;
import java.util.Scanner;
import org.tikv.common.TiConfiguration;
import org.tikv.common.TiSession;
import org.tikv.shade.com.google.protobuf.ByteString;

/** A writer of raw keys with TiKV's Java client. main.py describes its input and output. */
public class Writer {
  public static void main(String[] arguments) {
    var configuration = TiConfiguration.createRawDefault(System.getenv("PD_ADDRS"));
    configuration.setTimeout(5000);
    // Otherwise the client fills its region cache at the start.
    configuration.setWarmUpEnable(false);
    var client = TiSession.create(configuration).createRawClient();
    var input = new Scanner(System.in);
    System.out.println("ready");
    while (input.hasNextLine()) {
      var pairs = new HashMap<ByteString, ByteString>();
      for (var key : input.nextLine().split(" ")) {
        pairs.put(ByteString.copyFromUtf8(key), ByteString.copyFromUtf8(key));
      }
      try {
        client.batchPut(pairs);
        System.out.println("ok");
      } catch (RuntimeException _) {
        System.out.println("failed");
      }
      System.out.println("ready");
    }
    System.exit(0);
  }
}

// Writes two raw keys, changes one by compare-and-swap, and reads both.

import static org.tikv.shade.com.google.protobuf.ByteString.copyFromUtf8;

import org.tikv.common.TiConfiguration;
import org.tikv.common.TiSession;

void main() throws Exception {
  var scheduler = System.getenv().getOrDefault("PD_ADDRS", "127.0.0.1:2379");
  var configuration = TiConfiguration.createRawDefault(scheduler);
  configuration.setEnableAtomicForCAS(true);
  // The default of 200 ms is too short for a busy machine.
  configuration.setTimeout(5000);

  try (var session = TiSession.create(configuration);
      var client = session.createRawClient()) {
    var banana = copyFromUtf8("banana");
    client.put(copyFromUtf8("apple"), copyFromUtf8("red"));
    client.put(banana, copyFromUtf8("green"));
    client.compareAndSet(banana, Optional.of(copyFromUtf8("green")), copyFromUtf8("yellow"));

    for (var pair : client.scan(copyFromUtf8("a"), copyFromUtf8("c"), 10)) {
      IO.println(pair.getKey().toStringUtf8() + ": " + pair.getValue().toStringUtf8());
    }
  }
}

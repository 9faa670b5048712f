import java.io.File;
import org.apache.activemq.artemis.api.core.RoutingType;
import org.apache.activemq.artemis.core.config.impl.ConfigurationImpl;
import org.apache.activemq.artemis.core.server.JournalType;
import org.apache.activemq.artemis.core.server.embedded.EmbeddedActiveMQ;
import org.apache.activemq.artemis.core.settings.impl.AddressFullMessagePolicy;
import org.apache.activemq.artemis.core.settings.impl.AddressSettings;

/** ActiveMQ Artemis on the loopback address, as the control: Artemis PORT FOLDER. */
final class Artemis {
  public static void main(String[] arguments) throws Exception {
    var configuration = new ConfigurationImpl();
    configuration.setBrokerInstance(new File(arguments[1]));
    configuration.setSecurityEnabled(false).setJMXManagementEnabled(false).setMaxDiskUsage(-1);
    configuration.setJournalType(JournalType.NIO);
    // The default lets each sync wait up to 3 ms. `artemis create` fits this to the disk.
    configuration.setJournalBufferTimeout_NIO(Integer.getInteger("journal.wait.ns", 100_000));
    String address = "tcp://127.0.0.1:" + arguments[0];
    configuration.addAcceptorConfiguration("amqp", address + "?protocols=AMQP");
    var settings = new AddressSettings().setDefaultAddressRoutingType(RoutingType.ANYCAST);
    configuration.addAddressSetting("#", settings.setDefaultQueueRoutingType(RoutingType.ANYCAST));
    var small = new AddressSettings().setAddressFullMessagePolicy(AddressFullMessagePolicy.FAIL);
    configuration.addAddressSetting("full-jms", small.setMaxSizeMessages(2));
    configuration.addAddressSetting("full-proton", small);
    new EmbeddedActiveMQ().setConfiguration(configuration).start();
    System.out.println("true");
    Thread.currentThread().join();
  }
}

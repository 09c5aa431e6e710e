#!/usr/bin/env bash
# Apache RocketMQ 5.5.0: a new slave gets only the last file of its master's commit log. The master then reports it as in sync, with a
# difference of 0 bytes, which is what `mqadmin haStatus` prints. An operator who replaces the master by this slave loses the rest.
#
# Seen on 2026-12-25, with files of 1 MiB and 25 messages of 100 kB:
#   in sync: true, difference: 0
#   messages at the master: 25, at the slave: 5
set -euo pipefail
directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
cd "$directory"

cat >pom.xml <<'POM'
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>finding</groupId><artifactId>finding</artifactId><version>1</version><packaging>pom</packaging>
  <dependencies>
    <dependency><groupId>org.apache.rocketmq</groupId><artifactId>rocketmq-broker</artifactId><version>5.5.0</version></dependency>
    <dependency><groupId>org.apache.rocketmq</groupId><artifactId>rocketmq-namesrv</artifactId><version>5.5.0</version></dependency>
  </dependencies>
</project>
POM
mvn --quiet --batch-mode -Dstyle.color=never org.apache.maven.plugins:maven-dependency-plugin:3.6.1:copy-dependencies -DoutputDirectory=lib

cat >Finding.java <<'JAVA'
import java.net.InetSocketAddress;
import java.nio.file.Files;
import java.nio.file.Path;
import org.apache.rocketmq.broker.BrokerStartup;
import org.apache.rocketmq.common.message.MessageExtBrokerInner;
import org.apache.rocketmq.namesrv.NamesrvStartup;
import org.apache.rocketmq.store.MessageStore;

public class Finding {
    static MessageStore broker(String name, String settings) throws Exception {
        Files.writeString(Path.of(name + ".conf"), "brokerName=a\nbrokerIP1=127.0.0.1\nbrokerIP2=127.0.0.1\nmappedFileSizeCommitLog=1048576\n"
            + "namesrvAddr=127.0.0.1:9876\nstorePathRootDir=" + name + "\nstorePathCommitLog=" + name + "/commitlog\n" + settings);
        return BrokerStartup.start(BrokerStartup.createBrokerController(new String[] {"-c", name + ".conf"})).getMessageStore();
    }

    public static void main(String[] arguments) throws Exception {
        NamesrvStartup.main0(new String[0]);
        MessageStore master = broker("master", "listenPort=10911\nhaListenPort=10912");
        for (int number = 0; number < 25; number++) {
            var message = new MessageExtBrokerInner();
            message.setTopic("t");
            message.setBody(new byte[100_000]);
            message.setKeys("k");
            message.setBornHost(new InetSocketAddress("127.0.0.1", 1));
            message.setStoreHost(message.getBornHost());
            master.putMessage(message);
        }
        MessageStore slave = broker("slave", "listenPort=10921\nhaListenPort=10922\nbrokerRole=SLAVE\nbrokerId=1");
        while (slave.getMaxOffsetInQueue("t", 0) < 25 || master.getHARuntimeInfo().getHaConnectionInfo().get(0).getDiff() > 0) {
            Thread.sleep(100);
        }
        var connection = master.getHARuntimeInfo().getHaConnectionInfo().get(0);
        System.out.println("SEEN in sync: " + connection.isInSync() + ", difference: " + connection.getDiff());
        System.out.println("SEEN messages at the master: " + master.getMessageTotalInQueue("t", 0) + ", at the slave: " + slave.getMessageTotalInQueue("t", 0));
        Runtime.getRuntime().halt(0);
    }
}
JAVA
javac -cp 'lib/*' Finding.java
# The port for slaves listens on every address, so the brokers get a network of their own.
seen=$(unshare --map-root-user --net sh -c 'ip link set lo up && exec "$@"' - timeout --signal=KILL 120 \
    java -Xmx512m -Drocketmq.home.dir="$directory" -Duser.home="$directory" --add-opens=java.base/java.nio=ALL-UNNAMED \
    --add-opens=java.base/sun.nio.ch=ALL-UNNAMED --add-exports=java.base/jdk.internal.ref=ALL-UNNAMED -cp 'lib/*:.' Finding | sed -n 's/^SEEN //p')
echo "$seen"
[ "$seen" = $'in sync: true, difference: 0\nmessages at the master: 25, at the slave: 5' ]

#!/usr/bin/env bash
# rocketmq-client-go 2.1.2 with Apache RocketMQ 5.5.0: a push consumer loses a failed message if the broker rejects its send-back.
#
# One would expect the consumer to keep the message, as it does after a timeout. But it does not read the response's code, and commits
# the offset behind the message. Here the broker rejects the request because it is read-only, as it is while an operator drains it.
#
# Seen on 2026-12-29, for one message whose handler asks for a retry:
#   writable: deliveries 1, stored retries 1, committed offset 1
#   read-only: deliveries 1, stored retries 0, committed offset 1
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

cat >main.go <<'GO'
package main

import (
	"context"
	"fmt"
	"os"
	"time"

	"github.com/apache/rocketmq-client-go/v2/consumer"
	"github.com/apache/rocketmq-client-go/v2/primitive"
)

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func main() {
	client, err := consumer.NewPushConsumer(consumer.WithNameServer([]string{"127.0.0.1:9876"}), consumer.WithGroupName(os.Args[1]),
		consumer.WithConsumeFromWhere(consumer.ConsumeFromFirstOffset))
	check(err)
	delivered := make(chan bool, 100)
	check(client.Subscribe("t", consumer.MessageSelector{}, func(ctx context.Context, _ ...*primitive.MessageExt) (consumer.ConsumeResult, error) {
		concurrently, _ := primitive.GetConcurrentlyCtx(ctx)
		concurrently.DelayLevelWhenNextConsume = 18 // two hours, so only the client itself can deliver it again
		fmt.Println("DELIVERED")
		delivered <- true
		return consumer.ConsumeRetryLater, nil
	}))
	check(client.Start())
	<-delivered
	// The client would retry after 5 s, and commits its offsets after 10 s.
	time.Sleep(12 * time.Second)
	check(client.Shutdown())
}
GO
printf 'module finding\n\ngo 1.21\n\nrequire github.com/apache/rocketmq-client-go/v2 v2.1.2\n' >go.mod
go build -mod=mod -o consumer .

cat >Finding.java <<'JAVA'
import java.net.InetSocketAddress;
import java.nio.file.Files;
import java.nio.file.Path;
import org.apache.rocketmq.broker.BrokerStartup;
import org.apache.rocketmq.common.TopicConfig;
import org.apache.rocketmq.common.message.MessageDecoder;
import org.apache.rocketmq.common.message.MessageExtBrokerInner;
import org.apache.rocketmq.namesrv.NamesrvStartup;

public class Finding {
    public static void main(String[] arguments) throws Exception {
        NamesrvStartup.main0(new String[0]);
        Files.writeString(Path.of("broker.conf"), "brokerName=a\nbrokerIP1=127.0.0.1\nbrokerIP2=127.0.0.1\nmappedFileSizeCommitLog=1048576\n"
            + "namesrvAddr=127.0.0.1:9876\nlistenPort=10911\n");
        var broker = BrokerStartup.start(BrokerStartup.createBrokerController(new String[] {"-c", "broker.conf"}));
        broker.getTopicConfigManager().updateTopicConfig(new TopicConfig("t", 1, 1, 6));
        broker.registerBrokerAll(true, false, true);
        var message = new MessageExtBrokerInner();
        message.setTopic("t");
        message.setBody(new byte[1]);
        message.setKeys("k");
        message.setPropertiesString(MessageDecoder.messageProperties2String(message.getProperties()));
        message.setBornHost(new InetSocketAddress("127.0.0.1", 10911));
        message.setStoreHost(message.getBornHost());
        var store = broker.getMessageStore();
        store.putMessage(message);
        for (String group : new String[] {"writable", "read-only"}) {
            broker.getBrokerConfig().setBrokerPermission(group.equals("writable") ? 6 : 4);
            long before = store.getMaxOffsetInQueue("SCHEDULE_TOPIC_XXXX", 17);
            var consumer = new ProcessBuilder("./consumer", group).redirectError(ProcessBuilder.Redirect.INHERIT).start();
            long deliveries = new String(consumer.getInputStream().readAllBytes()).lines().filter("DELIVERED"::equals).count();
            long retries = store.getMaxOffsetInQueue("SCHEDULE_TOPIC_XXXX", 17) - before;
            System.out.println("SEEN " + group + ": deliveries " + deliveries + ", stored retries " + retries
                + ", committed offset " + broker.getConsumerOffsetManager().queryOffset(group, "t", 0));
        }
        Runtime.getRuntime().halt(0);
    }
}
JAVA
javac -cp 'lib/*' Finding.java
# The port for slaves listens on every address, so the broker gets a network of its own.
seen=$(HOME="$directory" unshare --map-root-user --net sh -c 'ip link set lo up && exec "$@"' - timeout --signal=KILL 120 \
    java -Xmx512m -Drocketmq.home.dir="$directory" -Duser.home="$directory" --add-opens=java.base/java.nio=ALL-UNNAMED \
    --add-opens=java.base/sun.nio.ch=ALL-UNNAMED --add-exports=java.base/jdk.internal.ref=ALL-UNNAMED -cp 'lib/*:.' Finding | sed -n 's/^SEEN //p')
echo "$seen"
[ "$seen" = $'writable: deliveries 1, stored retries 1, committed offset 1\nread-only: deliveries 1, stored retries 0, committed offset 1' ]

#!/usr/bin/env bash
# rocketmq-client-nodejs 1.0.8 and the proxy of Apache RocketMQ 5.5.0: a push consumer gets a failed message again within seconds,
# although its group's retry policy says ten minutes.
#
# One would expect the group's pauses to apply, as they do for the Java client. The client reads the whole seconds of an exponential
# policy and uses the number as milliseconds. It ignores a list of pauses, which is the default policy, and then does not pause at all.
# So a short outage of the consumer's database can use up all attempts of a message.
#
# Seen on 2026-12-27, with a group whose exponential policy begins at 600 s:
#   the second attempt came within 60 s
set -euo pipefail
directory=$(mktemp -d)
servers=
trap 'if [ -n "$servers" ]; then kill "$servers"; fi; rm -rf "$directory"' EXIT
cd "$directory"

cat >pom.xml <<'POM'
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>finding</groupId><artifactId>finding</artifactId><version>1</version><packaging>pom</packaging>
  <dependencies>
    <dependency><groupId>org.apache.rocketmq</groupId><artifactId>rocketmq-proxy</artifactId><version>5.5.0</version></dependency>
    <dependency><groupId>org.apache.rocketmq</groupId><artifactId>rocketmq-namesrv</artifactId><version>5.5.0</version></dependency>
  </dependencies>
</project>
POM
mvn --quiet --batch-mode -Dstyle.color=never org.apache.maven.plugins:maven-dependency-plugin:3.6.1:copy-dependencies -DoutputDirectory=lib
npm install --silent --no-audit --no-fund --prefix . rocketmq-client-nodejs@1.0.8

cat >Servers.java <<'JAVA'
import io.grpc.netty.shaded.io.grpc.netty.NettyServerBuilder;
import java.io.File;
import java.net.InetSocketAddress;
import java.net.ServerSocket;
import java.nio.file.Files;
import java.util.concurrent.ThreadPoolExecutor;
import org.apache.rocketmq.broker.BrokerStartup;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.namesrv.NamesrvStartup;
import org.apache.rocketmq.proxy.ProxyStartup;
import org.apache.rocketmq.proxy.config.ConfigurationManager;
import org.apache.rocketmq.proxy.grpc.GrpcServerBuilder;
import org.apache.rocketmq.proxy.grpc.ProxyAndTlsProtocolNegotiator;
import org.apache.rocketmq.proxy.grpc.v2.GrpcMessagingApplication;
import org.apache.rocketmq.proxy.processor.DefaultMessagingProcessor;
import org.apache.rocketmq.proxy.service.cert.TlsCertificateManager;
import org.apache.rocketmq.remoting.protocol.subscription.ExponentialRetryPolicy;
import org.apache.rocketmq.remoting.protocol.subscription.GroupRetryPolicyType;
import org.apache.rocketmq.remoting.protocol.subscription.SubscriptionGroupConfig;

public class Servers {
    static int freePort() throws Exception {
        try (ServerSocket socket = new ServerSocket(0)) {
            return socket.getLocalPort();
        }
    }

    static void file(String name, String text) throws Exception {
        Files.writeString(new File(name).toPath(), text);
    }

    /** The proxy's own server listens on all interfaces. */
    static class Loopback extends GrpcServerBuilder {
        Loopback(ThreadPoolExecutor executor, int port, TlsCertificateManager certificates) {
            super(executor, port, certificates);
            serverBuilder = NettyServerBuilder.forAddress(new InetSocketAddress("127.0.0.1", port))
                .protocolNegotiator(new ProxyAndTlsProtocolNegotiator()).executor(executor);
        }
    }

    static void startProxy(String names, int port) throws Exception {
        file("proxy.json", "{\"rocketMQClusterName\":\"DefaultCluster\",\"namesrvAddr\":\"" + names + "\",\"localServeAddr\":\"127.0.0.1\","
            + "\"grpcServerPort\":" + port + "}");
        System.setProperty("com.rocketmq.proxy.configPath", "proxy.json");
        ConfigurationManager.initEnv();
        ConfigurationManager.initConfig();
        ProxyStartup.initThreadPoolMonitor();
        DefaultMessagingProcessor processor = DefaultMessagingProcessor.createForClusterMode();
        GrpcMessagingApplication application = GrpcMessagingApplication.create(processor);
        processor.start();
        application.start();
        new Loopback(ProxyStartup.createServerExecutor(), port, new TlsCertificateManager()).addService(application).configInterceptor()
            .build().start();
    }

    public static void main(String[] arguments) throws Exception {
        String names = "127.0.0.1:" + freePort();
        int port = freePort();
        file("names.conf", "bindAddress=127.0.0.1\nlistenPort=" + names.split(":")[1] + "\n");
        file("broker.conf", "brokerName=a\nbrokerIP1=127.0.0.1\nbindAddress=127.0.0.1\nlistenPort=" + port + "\nhaListenPort=" + freePort()
            + "\nnamesrvAddr=" + names + "\nstorePathRootDir=store\nstorePathCommitLog=store/commitlog\n"
            + "mappedFileSizeCommitLog=16777216\n");
        NamesrvStartup.main0(new String[] {"-c", "names.conf"});
        var broker = BrokerStartup.start(BrokerStartup.createBrokerController(new String[] {"-c", "broker.conf"}));
        SubscriptionGroupConfig group = new SubscriptionGroupConfig();
        group.setGroupName("patient");
        group.getGroupRetryPolicy().setType(GroupRetryPolicyType.EXPONENTIAL);
        group.getGroupRetryPolicy().setExponentialRetryPolicy(new ExponentialRetryPolicy(600_000, 7_200_000, 2));
        broker.getSubscriptionGroupManager().updateSubscriptionGroupConfig(group);

        DefaultMQProducer producer = new DefaultMQProducer("g");
        producer.setNamesrvAddr(names);
        producer.start();
        for (int attempt = 0; ; attempt++) {
            try {
                producer.createTopic("TBW102", "t", 1, null);
                break;
            } catch (MQClientException notRegisteredYet) {
                if (attempt == 60) throw notRegisteredYet;
                Thread.sleep(500);
            }
        }
        producer.send(new Message("t", "body".getBytes()));
        int proxy = freePort();
        startProxy(names, proxy);
        file("port.new", "" + proxy);
        new File("port.new").renameTo(new File("port"));
    }
}
JAVA

cat >consume.js <<'JAVASCRIPT'
const { ConsumeResult, PushConsumer } = require('rocketmq-client-nodejs');

function report(line) {
  console.log(`SEEN ${line}`);
  process.exit(0);
}

async function consume(message) {
  if (message.deliveryAttempt === 1) {
    setTimeout(report, 60_000, 'no second attempt within 60 s');
  } else {
    report('the second attempt came within 60 s');
  }
  return ConsumeResult.FAILURE;
}

setTimeout(report, 120_000, 'no message');
const options = { endpoints: `127.0.0.1:${process.argv[2]}`, namespace: '', consumerGroup: 'patient', requestTimeout: 20_000 };
new PushConsumer({ ...options, subscriptions: new Map([['t', '*']]), messageListener: { consume } }).startup();
JAVASCRIPT
javac -cp 'lib/*' Servers.java
java -Xmx512m -Drocketmq.home.dir="$directory" -Duser.home="$directory" --add-opens=java.base/java.nio=ALL-UNNAMED \
    --add-opens=java.base/sun.nio.ch=ALL-UNNAMED --add-exports=java.base/jdk.internal.ref=ALL-UNNAMED -cp 'lib/*:.' Servers \
    >servers.log 2>&1 &
servers=$!
until [ -e port ]; do
    kill -0 "$servers" || { tail -n 20 servers.log >&2; exit 1; }
    sleep 0.2
done
seen=$(HOME="$directory" node consume.js "$(cat port)" 2>client.log | sed -n 's/^SEEN //p')
echo "$seen"
[ "$seen" = 'the second attempt came within 60 s' ] || {
    tail -n 20 servers.log client.log >&2
    echo "the behaviour changed" >&2
    exit 1
}

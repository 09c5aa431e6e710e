#!/usr/bin/env bash
# In Apache RocketMQ's Java client 5.3.3, a synchronous request can overtake the one-way request that the same thread made before it.
#
# One would expect one thread's requests on one connection to keep their order, as they do in 4.9.8. But 5.3.3 leaves a one-way
# request to the connection's event loop, and writes a synchronous one from the calling thread. END_TRANSACTION is one-way, so a
# broker can get a producer's next half message before the verdict on the previous one.
#
# Seen on 2026-12-30, in 3,000 pairs of requests:
#   4.9.8 overtaken=false
#   5.3.3 overtaken=true
set -euo pipefail
directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
cd "$directory"

cat >pom.xml <<'POM'
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>finding</groupId><artifactId>finding</artifactId><version>1</version><packaging>pom</packaging>
  <dependencies>
    <dependency><groupId>org.apache.rocketmq</groupId><artifactId>rocketmq-remoting</artifactId><version>${rocketmq}</version></dependency>
  </dependencies>
</project>
POM

cat >Finding.java <<'JAVA'
import java.io.DataInputStream;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.util.concurrent.FutureTask;
import org.apache.rocketmq.remoting.netty.NettyClientConfig;
import org.apache.rocketmq.remoting.netty.NettyRemotingClient;
import org.apache.rocketmq.remoting.protocol.RemotingCommand;

public class Finding {
    static final int PAIRS = 3000;

    /** Reads one connection, and says whether a request came after one that was made later. */
    static boolean serve(ServerSocket listener) throws Exception {
        var socket = listener.accept();
        var input = new DataInputStream(socket.getInputStream());
        boolean overtaken = false;
        for (int count = 0, last = -1; count < 2 * PAIRS; count++) {
            var request = RemotingCommand.decode(input.readNBytes(input.readInt()));
            overtaken |= request.getOpaque() < last;
            last = request.getOpaque();
            if (!request.isOnewayRPC()) {
                var response = RemotingCommand.createResponseCommand(0, null);
                response.setOpaque(last);
                socket.getOutputStream().write(response.encode().array());
            }
        }
        return overtaken;
    }

    public static void main(String[] arguments) throws Exception {
        var listener = new ServerSocket(0, 1, InetAddress.getByName("127.0.0.1"));
        var server = new FutureTask<>(() -> serve(listener));
        new Thread(server).start();
        var client = new NettyRemotingClient(new NettyClientConfig());
        client.start();
        String address = "127.0.0.1:" + listener.getLocalPort();
        for (int pair = 0; pair < PAIRS; pair++) {
            client.invokeSync(address, RemotingCommand.createRequestCommand(310, null), 30000);
            client.invokeOneway(address, RemotingCommand.createRequestCommand(37, null), 30000);
        }
        System.out.println("overtaken=" + server.get());
        System.exit(0);
    }
}
JAVA
seen=$(for version in 4.9.8 5.3.3; do
	mvn --quiet --batch-mode -Drocketmq=$version org.apache.maven.plugins:maven-dependency-plugin:3.6.1:copy-dependencies -DoutputDirectory=$version >&2
	echo "$version $(timeout 120 java -cp "$version/*" Finding.java 2>/dev/null | grep '^overtaken')"
done)
echo "$seen"
[ "$seen" = $'4.9.8 overtaken=false\n5.3.3 overtaken=true' ] || { echo "the behaviour changed" >&2; exit 1; }

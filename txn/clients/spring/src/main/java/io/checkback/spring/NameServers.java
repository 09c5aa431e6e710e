package io.checkback.spring;

import java.io.IOException;
import java.net.InetSocketAddress;
import java.net.Socket;
import java.util.Arrays;
import org.springframework.util.Assert;

/** Tells a name server that is down from one that rejects the client. The official client reports both alike. */
final class NameServers {
    private static final int CONNECT_TIMEOUT_MS = 1_000;

    private NameServers() {}

    static boolean isAnyReachable(String addresses) {
        return Arrays.stream(addresses.split(";")).anyMatch(address -> accepts(address.strip()));
    }

    private static boolean accepts(String address) {
        Assert.isTrue(address.matches(".+:\\d{1,5}"), () -> "checkback.name-server: expected host:port, got " + address);
        int colon = address.lastIndexOf(':');
        var host = address.substring(0, colon).replaceFirst("^\\w+://", "");
        try (var socket = new Socket()) {
            socket.connect(new InetSocketAddress(host, Integer.parseInt(address.substring(colon + 1))), CONNECT_TIMEOUT_MS);
            return true;
        } catch (IOException unreachable) {
            return false;
        }
    }
}

package checkback.dashboard;

import static checkback.dashboard.Page.same;
import static checkback.dashboard.Page.shows;

import java.util.List;
import org.apache.rocketmq.acl.common.AclClientRPCHook;
import org.apache.rocketmq.acl.common.SessionCredentials;
import org.apache.rocketmq.remoting.protocol.body.AclInfo;
import org.apache.rocketmq.remoting.protocol.body.UserInfo;
import org.apache.rocketmq.tools.admin.DefaultMQAdminExt;

/**
 * The calls of RocketMQ Dashboard's page for users and access lists, as the Super user in MQ_ADMIN_ACCESS_KEY and
 * MQ_ADMIN_SECRET_KEY: {@code java -cp mqadmin.jar checkback.dashboard.AccessLists HOST:PORT}. It prints as {@link Dashboard} does.
 */
public final class AccessLists {
    private static final String NAME = "clerk";
    private static final String SECRET = "secret-of-the-clerk";
    private static final String SUBJECT = "User:" + NAME;
    private static final String RESOURCE = "Topic:Shop";
    private static final int CALL_MILLIS = 30_000;

    private AccessLists() {
    }

    public static void main(String[] args) throws Exception {
        var admin = start(args[0], System.getenv("MQ_ADMIN_ACCESS_KEY"), System.getenv("MQ_ADMIN_SECRET_KEY"));
        String broker = admin.examineBrokerClusterInfo().getBrokerAddrTable().values().iterator().next().selectBrokerAddr();
        System.exit(page(admin, start(args[0], NAME, SECRET), broker).opens() ? 0 : 1);
    }

    private static DefaultMQAdminExt start(String nameServer, String user, String secret) throws Exception {
        var client = new DefaultMQAdminExt(new AclClientRPCHook(new SessionCredentials(user, secret)), CALL_MILLIS);
        client.setNamesrvAddr(nameServer);
        client.setInstanceName(user);
        client.start();
        return client;
    }

    private static Page page(DefaultMQAdminExt admin, DefaultMQAdminExt clerk, String broker) {
        return new Page("ACL")
            .row("createUser", () -> {
                admin.createUser(broker, UserInfo.of(NAME, SECRET, "Normal", "enable"));
                return NAME;
            })
            .row("listUser", () -> {
                var users = admin.listUser(broker, "");
                shows("no password", users.stream().allMatch(user -> user.getPassword() == null));
                var rows = users.stream().map(AccessLists::row).toList();
                return shows(rows, rows.contains("clerk Normal enable"));
            })
            .row("updateUser with the listed row and another type", () -> {
                var user = admin.listUser(broker, NAME).get(0);
                user.setUserType("Super");
                admin.updateUser(broker, user);
                return same("clerk Super enable", row(admin.getUser(broker, NAME)));
            })
            .row("getUser, signed with the unchanged secret", () -> same("clerk Super enable", row(clerk.getUser(broker, NAME))))
            .row("createAcl", () -> {
                var acl = AclInfo.of(SUBJECT, List.of(RESOURCE), List.of("Pub"), List.of(), "Allow");
                acl.getPolicies().get(0).setPolicyType("Custom");
                admin.createAcl(broker, acl);
                return SUBJECT;
            })
            .row("listAcl", () -> same("Topic:Shop [Pub] [] Allow", row(admin.listAcl(broker, SUBJECT, "").get(0))))
            .row("updateAcl with the listed row and other actions", () -> {
                var acl = admin.listAcl(broker, SUBJECT, "").get(0);
                entry(acl).setActions(List.of("Pub", "Sub"));
                admin.updateAcl(broker, acl);
                return same("Topic:Shop [Pub, Sub] [] Allow", row(admin.getAcl(broker, SUBJECT)));
            })
            .row("deleteAcl", () -> {
                admin.deleteAcl(broker, SUBJECT, RESOURCE);
                return shows("no list", admin.getAcl(broker, SUBJECT) == null);
            })
            .row("deleteUser", () -> {
                admin.deleteUser(broker, NAME);
                return shows("no user", admin.getUser(broker, NAME) == null);
            });
    }

    private static String row(UserInfo user) {
        return String.join(" ", user.getUsername(), user.getUserType(), user.getUserStatus());
    }

    private static String row(AclInfo acl) {
        var entry = entry(acl);
        return entry.getResource() + " " + entry.getActions() + " " + entry.getSourceIps() + " " + entry.getDecision();
    }

    private static AclInfo.PolicyEntryInfo entry(AclInfo acl) {
        return acl.getPolicies().get(0).getEntries().get(0);
    }
}

import com.alibaba.fastjson2.JSON;
import com.alibaba.fastjson2.JSONArray;
import com.alibaba.fastjson2.JSONObject;
import com.alibaba.fastjson2.JSONWriter;
import java.io.IOException;
import java.lang.reflect.Field;
import java.lang.reflect.Modifier;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.TreeSet;
import org.apache.rocketmq.remoting.CommandCustomHeader;
import org.apache.rocketmq.remoting.protocol.DataVersion;
import org.apache.rocketmq.remoting.protocol.RemotingCommand;
import org.apache.rocketmq.remoting.protocol.RemotingSerializable;
import org.apache.rocketmq.remoting.protocol.RequestCode;
import org.apache.rocketmq.remoting.protocol.RequestHeaderRegistry;
import org.apache.rocketmq.remoting.protocol.body.BatchAckMessageRequestBody;
import org.apache.rocketmq.remoting.protocol.body.CheckClientRequestBody;
import org.apache.rocketmq.remoting.protocol.body.ConsumeMessageDirectlyResult;
import org.apache.rocketmq.remoting.protocol.body.CreateTopicListRequestBody;
import org.apache.rocketmq.remoting.protocol.body.LockBatchRequestBody;
import org.apache.rocketmq.remoting.protocol.body.QueryAssignmentRequestBody;
import org.apache.rocketmq.remoting.protocol.body.RegisterBrokerBody;
import org.apache.rocketmq.remoting.protocol.body.SetMessageRequestModeRequestBody;
import org.apache.rocketmq.remoting.protocol.body.SubscriptionGroupList;
import org.apache.rocketmq.remoting.protocol.header.GetAllSubscriptionGroupRequestHeader;
import org.apache.rocketmq.remoting.protocol.header.GetAllTopicConfigRequestHeader;
import org.apache.rocketmq.remoting.protocol.header.SendMessageRequestHeader;
import org.apache.rocketmq.remoting.protocol.header.SendMessageRequestHeaderV2;
import org.apache.rocketmq.remoting.protocol.heartbeat.HeartbeatData;
import org.apache.rocketmq.remoting.protocol.route.TopicRouteData;
import org.apache.rocketmq.remoting.protocol.subscription.SubscriptionGroupConfig;

/**
 * Records how Apache RocketMQ reads values that a client spelled in its own way: each field of each request's header and
 * body, in many spellings, is decoded by Apache's own classes.
 *
 * <p>Writes {@code headers.jsonl} and {@code bodies.jsonl} into the directory that is named. Fields that are read alike
 * share a line; the test {@code spellings.rs} of mq-protocol explains it.
 */
public final class Spellings {
    private static final List<String> IN_HEADERS = List.of(
        "0", "1", "7", "-1", "+7", "007", "2.5", " 7", "99999999999", "true", "True", "TRUE", "false", "False", "yes", "",
        "x", "null", "8", "12", "SINGLE_TAG", "single_tag", "lower", "UPPER");

    private static final List<String> IN_BODIES = List.of(
        "null", "0", "1", "3", "-1", "2.5", "99999999999", "true", "false", "\"\"", "\"0\"", "\"1\"", "\"-1\"", "\"+7\"",
        "\"2.5\"", "\"99999999999\"", "\"true\"", "\"True\"", "\"false\"", "\"False\"", "\"x\"", "\"null\"", "{}", "[]",
        "[7]", "[\"7\"]", "[null]");

    /** Marks a missing field. */
    private static final String ABSENT = "absent";

    private static final String TOPIC =
        "{'attributes':{'+k':'v'},'order':false,'perm':6,'readQueueNums':4,'topicFilterType':'SINGLE_TAG',"
        + "'topicName':'T','topicSysFlag':0,'writeQueueNums':4}";
    private static final String GROUP =
        "{'attributes':{'+k':'v'},'brokerId':0,'consumeBroadcastEnable':true,'consumeEnable':true,"
        + "'consumeFromMinEnable':true,'consumeMessageOrderly':false,'consumeTimeoutMinute':15,'groupName':'g',"
        + "'groupSysFlag':0,'notifyConsumerIdsChangedEnable':true,'retryMaxTimes':16,'retryQueueNums':1,"
        + "'whichBrokerWhenConsumeSlowly':1}";
    private static final String SUBSCRIPTION =
        "{'classFilterMode':false,'codeSet':[97],'expressionType':'TAG','subString':'a','subVersion':5,'tagsSet':['a'],"
        + "'topic':'T'}";
    private static final String VERSION = "{'counter':2,'stateVersion':0,'timestamp':3}";

    /** Bodies that a client writes in requests and responses. */
    private record Body(int request, Class<?> type, String sample) {
    }

    /** The number for the JSON header of every frame. */
    private static final int ANY_REQUEST = 0;

    private static final List<Body> BODIES = List.of(
        new Body(ANY_REQUEST, RemotingCommand.class,
            "{'code':34,'extFields':{'k':'v'},'flag':2,'language':'GO','remark':'r','version':4}"),
        new Body(RequestCode.HEART_BEAT, HeartbeatData.class,
            "{'clientID':'c','consumerDataSet':[{'consumeFromWhere':'CONSUME_FROM_FIRST_OFFSET',"
            + "'consumeType':'CONSUME_ACTIVELY','groupName':'g','messageModel':'BROADCASTING','subscriptionDataSet':["
            + SUBSCRIPTION + "],'unitMode':false}],'heartbeatFingerprint':0,'producerDataSet':[{'groupName':'p'}],"
            + "'withoutSub':false}"),
        new Body(RequestCode.LOCK_BATCH_MQ, LockBatchRequestBody.class,
            "{'clientId':'c','consumerGroup':'g','mqSet':[{'brokerName':'b','queueId':2,'topic':'T'}],"
            + "'onlyThisBroker':false}"),
        new Body(RequestCode.CHECK_CLIENT_CONFIG, CheckClientRequestBody.class,
            "{'clientId':'c','group':'g','namespace':'n','subscriptionData':" + SUBSCRIPTION + "}"),
        new Body(RequestCode.UPDATE_AND_CREATE_TOPIC_LIST, CreateTopicListRequestBody.class,
            "{'topicConfigList':[" + TOPIC + "]}"),
        new Body(RequestCode.UPDATE_AND_CREATE_SUBSCRIPTIONGROUP, SubscriptionGroupConfig.class, GROUP),
        new Body(RequestCode.UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST, SubscriptionGroupList.class,
            "{'groupConfigList':[" + GROUP + "]}"),
        new Body(RequestCode.BATCH_ACK_MESSAGE, BatchAckMessageRequestBody.class,
            "{'acks':[{'b':'AQ==','c':'g','it':60000,'pt':9,'q':2,'r':'0','rq':1,'so':5,'t':'T'}],'brokerName':'b'}"),
        new Body(RequestCode.QUERY_ASSIGNMENT, QueryAssignmentRequestBody.class,
            "{'clientId':'c','consumerGroup':'g','messageModel':'CLUSTERING','strategyName':'AVG','topic':'T'}"),
        new Body(RequestCode.SET_MESSAGE_REQUEST_MODE, SetMessageRequestModeRequestBody.class,
            "{'consumerGroup':'g','mode':'POP','popShareQueueNum':2,'topic':'T'}"),
        new Body(RequestCode.CONSUME_MESSAGE_DIRECTLY, ConsumeMessageDirectlyResult.class,
            "{'autoCommit':true,'consumeResult':'CR_LATER','order':false,'remark':'r','spentTimeMills':5}"),
        new Body(RequestCode.REGISTER_BROKER, RegisterBrokerBody.class,
            "{'filterServerList':['f'],'topicConfigSerializeWrapper':{'dataVersion':" + VERSION
            + ",'topicConfigTable':{'T':" + TOPIC + "}}}"),
        new Body(RequestCode.REGISTER_TOPIC_IN_NAMESRV, TopicRouteData.class,
            "{'brokerDatas':[{'brokerAddrs':{'0':'192.0.2.1:1'},'brokerName':'b','cluster':'c',"
            + "'enableActingMaster':false}],'queueDatas':[{'brokerName':'b','perm':6,'readQueueNums':4,'topicSysFlag':0,"
            + "'writeQueueNums':4}]}"),
        new Body(RequestCode.QUERY_DATA_VERSION, DataVersion.class, VERSION));

    /** The other fields of each request. */
    private final Map<Integer, Object> samples = new TreeMap<>();
    /** Fields grouped by their results. */
    private final Map<String, TreeSet<String>> lines = new LinkedHashMap<>();

    private Spellings() {
    }

    public static void main(String[] args) throws Exception {
        Path directory = Path.of(args[0]);
        var headers = new Spellings();
        for (var header : headersByRequest().entrySet()) {
            headers.header(header.getKey(), header.getValue());
        }
        headers.write(directory.resolve("headers.jsonl"));
        var bodies = new Spellings();
        for (Body body : BODIES) {
            bodies.body(body);
        }
        bodies.write(directory.resolve("bodies.jsonl"));
    }

    private static Map<Integer, Class<? extends CommandCustomHeader>> headersByRequest() throws IllegalAccessException {
        var registry = RequestHeaderRegistry.getInstance();
        registry.initialize();
        var headers = new TreeMap<Integer, Class<? extends CommandCustomHeader>>();
        for (Field code : RequestCode.class.getFields()) {
            int request = code.getInt(null);
            var header = registry.getRequestHeader(request);
            // The requests above are for controllers.
            if (header != null && request / 1000 != 1) {
                headers.put(request, header);
            }
        }
        // The answers to these two are registered under the same codes.
        headers.put(RequestCode.GET_ALL_TOPIC_CONFIG, GetAllTopicConfigRequestHeader.class);
        headers.put(RequestCode.GET_ALL_SUBSCRIPTIONGROUP_CONFIG, GetAllSubscriptionGroupRequestHeader.class);
        // These are not registered.
        headers.put(RequestCode.SEND_BATCH_MESSAGE, SendMessageRequestHeaderV2.class);
        headers.put(RequestCode.SEND_REPLY_MESSAGE, SendMessageRequestHeader.class);
        headers.put(RequestCode.SEND_REPLY_MESSAGE_V2, SendMessageRequestHeaderV2.class);
        return headers;
    }

    private void header(int request, Class<? extends CommandCustomHeader> type) {
        List<Field> fields = fields(type);
        var sample = new TreeMap<String, String>();
        fields.forEach(field -> sample.put(field.getName(), sample(field)));
        samples.put(request, sample);
        for (Field field : fields) {
            var outcome = new Outcome();
            outcome.record(ABSENT, () -> decoded(request, type, without(sample, field.getName()), field));
            for (String spelling : IN_HEADERS) {
                var ext = new HashMap<>(sample);
                ext.put(field.getName(), spelling);
                outcome.record(spelling, () -> decoded(request, type, ext, field));
            }
            add(request + " " + field.getName(), outcome);
        }
    }

    /** The fields of a header, without the inherited ones, which no server needs. */
    private static List<Field> fields(Class<?> type) {
        var fields = new ArrayList<Field>();
        for (Class<?> owner = type; !owner.getPackageName().endsWith(".rpc") && owner != Object.class; owner = owner.getSuperclass()) {
            for (Field field : owner.getDeclaredFields()) {
                if (!Modifier.isStatic(field.getModifiers())) {
                    field.setAccessible(true);
                    fields.add(field);
                }
            }
        }
        return fields;
    }

    /** Two headers check a value that others must not have. */
    private static String sample(Field field) {
        return switch (field.getName()) {
            case "commitOrRollback" -> "8";
            case "topicFilterType" -> "SINGLE_TAG";
            default -> "1";
        };
    }

    private static Map<String, String> without(Map<String, String> sample, String name) {
        var rest = new HashMap<>(sample);
        rest.remove(name);
        return rest;
    }

    private static Object decoded(
        int request, Class<? extends CommandCustomHeader> type, Map<String, String> ext, Field field) throws Exception {
        var command = RemotingCommand.createRequestCommand(request, null);
        command.setExtFields(new HashMap<>(ext));
        Object value = field.get(command.decodeCommandCustomHeader(type));
        return value == null ? null : value.toString();
    }

    private void body(Body body) {
        String sample = body.sample().replace('\'', '"');
        samples.put(body.request(), JSON.parse(sample));
        for (List<Object> path : paths(JSON.parse(sample))) {
            var outcome = new Outcome();
            outcome.record(ABSENT, () -> reread(body.type(), replaced(sample, path, null), path));
            for (String spelling : spellings(at(JSON.parse(sample), path))) {
                outcome.record(spelling, () -> reread(body.type(), replaced(sample, path, spelling), path));
            }
            var name = new StringBuilder();
            path.forEach(step -> name.append(step instanceof Integer ? "[" + step + "]" : "." + step));
            add(body.request() + " " + name.substring(1), outcome);
        }
    }

    /** The spellings of any value, and further spellings of a name. */
    private static List<String> spellings(Object value) {
        var spellings = new ArrayList<>(IN_BODIES);
        if (value instanceof String name && name.contains("_")) {
            spellings.add(JSON.toJSONString(name.toLowerCase()));
            spellings.add(JSON.toJSONString(name.replace("_", "")));
            spellings.add(JSON.toJSONString(name));
        }
        return spellings;
    }

    /** The paths to all values below {@code value}. A list counts as one value, without its elements. */
    private static List<List<Object>> paths(Object value) {
        var paths = new ArrayList<List<Object>>();
        Map<Object, Object> children = new LinkedHashMap<>();
        if (value instanceof JSONObject object) {
            children.putAll(object);
        } else if (value instanceof JSONArray list) {
            children.put(0, list.get(0));
        }
        children.forEach((step, child) -> {
            paths.add(List.of(step));
            for (List<Object> rest : paths(child)) {
                var path = new ArrayList<Object>(List.of(step));
                path.addAll(rest);
                paths.add(path);
            }
        });
        return paths;
    }

    private static Object at(Object value, List<Object> path) {
        for (Object step : path) {
            if (value instanceof JSONObject object) {
                value = object.get(step);
            } else if (value instanceof JSONArray list && !list.isEmpty()) {
                value = list.get(0);
            } else {
                return null;
            }
        }
        return value;
    }

    private static String replaced(String sample, List<Object> path, String spelling) {
        final String mark = "@";
        Object json = JSON.parse(sample);
        Object parent = at(json, path.subList(0, path.size() - 1));
        Object step = path.get(path.size() - 1);
        if (parent instanceof JSONObject object && spelling != null) {
            object.put((String) step, mark);
        } else if (parent instanceof JSONObject object) {
            object.remove(step);
        } else if (parent instanceof JSONArray list && spelling != null) {
            list.set(0, mark);
        } else if (parent instanceof JSONArray list) {
            list.clear();
        }
        return JSON.toJSONString(json).replace("\"" + mark + "\"", spelling == null ? mark : spelling);
    }

    private static Object reread(Class<?> type, String json, List<Object> path) {
        long before = System.currentTimeMillis();
        Object body = RemotingSerializable.decode(json.getBytes(StandardCharsets.UTF_8), type);
        Object value = at(JSON.parse(RemotingSerializable.encode(body)), path);
        return value instanceof Long time && time >= before ? "now" : withoutFields(value);
    }

    /** Removes an object's fields, because they are checked separately. */
    private static Object withoutFields(Object value) {
        if (value instanceof JSONArray list) {
            return list.stream().map(Spellings::withoutFields).toList();
        }
        return value instanceof JSONObject ? Map.of() : value;
    }

    /** The result of each spelling of one field. */
    private static final class Outcome {
        final Map<String, Object> read = new LinkedHashMap<>();
        final List<String> refused = new ArrayList<>();

        interface Decode {
            Object run() throws Exception;
        }

        void record(String spelling, Decode decode) {
            try {
                read.put(spelling, decode.run());
            } catch (Exception error) {
                refused.add(spelling);
            }
        }
    }

    private void add(String field, Outcome outcome) {
        var line = new LinkedHashMap<String, Object>();
        line.put("read", outcome.read);
        line.put("refused", outcome.refused);
        String json = JSON.toJSONString(line, JSONWriter.Feature.WriteMapNullValue);
        lines.computeIfAbsent(json.substring(1), key -> new TreeSet<>()).add(field);
    }

    private void write(Path file) throws IOException {
        var text = new StringBuilder();
        samples.forEach((request, sample) ->
            text.append(JSON.toJSONString(Map.of(request.toString(), sample))).append('\n'));
        lines.forEach((read, fields) ->
            text.append("{\"fields\":").append(JSON.toJSONString(fields)).append(',').append(read).append('\n'));
        Files.writeString(file, text);
    }
}

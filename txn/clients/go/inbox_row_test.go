package checkback

import (
	"encoding/hex"
	"reflect"
	"testing"
	"time"
)

func TestInboxRowMatchesTheVectorsOfTheContract(t *testing.T) {
	message := Message{Topic: "PAID", Tag: "card", Body: []byte("123456789"), Keys: []string{"a", "b"}}
	for _, vector := range []struct{ id, businessKey, rowKey string }{
		{"7F0000012706C6B8AE9305EE62E30001", "", "05ee62e300015bec1bc93775305642"},
		{"010242ac1100021a2b0b4c5d6e00010203", "", "0b4c5d6e020312be846b66bb25cc94"},
		{"FE80000000000000004200FFFE1100022706C6B8AE9305EE62E30002", "", "05ee62e30002214f31c27610d03018"},
		{"0191e0a4-7c3b-7def-8a12-3456789abcde", "", "ff30313931653061342d376333622d376465662d386131322d333435363738396139dea1b0c8c3cd0df6b21d952218a4f9"},
		{"7F0000012706C6B8AE9305EE62E30001", "order-7", "ff6f726465722d378ee8b755765dbd368ba61e57a7e745dc"},
		{"7F0000012706C6B8AE9305EE62E30001", "refund-of-order-1234567-for-René-Dupont", "ff726566756e642d6f662d6f726465722d313233343536372d666f722d52656ec389ed8ec72c419cd0ceff4c6e49b4a9af"},
	} {
		config := InboxConfig{Group: "points"}
		want := inboxRow{subscriptionID: 4992809862300260070, bornMs: 1000}
		want.key, _ = hex.DecodeString(vector.rowKey)
		if vector.businessKey != "" {
			config.Key = func(Delivery) string { return vector.businessKey }
			want.messageID = []byte(vector.id + "#83c9fa2a")
		}
		got, err := newInboxRow(config, Delivery{Message: message, ID: vector.id, Born: time.UnixMilli(1000)})
		if err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%v: got %v, %v", vector, got, err)
		}
	}
}

func TestValidDelayIsAddedToTheBornTime(t *testing.T) {
	for _, row := range []struct {
		bornMs int64
		delay  string
		want   int64
	}{
		{1000, "500", 1500},
		{1000, "-5", 1000},
		{1000, "soon", 1000},
		{1000, "9223372036854775807", 9223372036854775807},
		{1000, "9223372036854775808", 1000},
		{0, "500", 0},
	} {
		message := Message{Properties: map[string]string{"CHECKBACK_DELAY_MS": row.delay}}
		if got := bornMsWithDelay(Delivery{Message: message, Born: time.UnixMilli(row.bornMs)}); got != row.want {
			t.Errorf("%v: got %d", row, got)
		}
	}
}

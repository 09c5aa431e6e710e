// The inbox row of a delivery, as the SQL contract defines it.

package checkback

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"math"
	"math/bits"
	"slices"
	"strconv"
	"strings"
	"time"
)

// maxIdentityBytes is the width of message_id on MySQL.
const maxIdentityBytes = 1024

type inboxRow struct {
	subscriptionID int64
	// bornMs includes the delay. A message without a born time counts as sent now.
	bornMs int64
	key    []byte
	// messageID is nil or a []byte. A driver may send a nil []byte as an empty value instead of NULL.
	messageID any
}

func newInboxRow(config InboxConfig, delivery Delivery) (inboxRow, error) {
	identity := fmt.Sprintf("%s#%08x", delivery.ID, delivery.Fingerprint())
	key := identity
	if config.Key != nil {
		key = config.Key(delivery)
	}
	switch {
	case config.Group == "":
		return inboxRow{}, errors.New("the group is empty")
	case delivery.Topic == "":
		return inboxRow{}, errors.New("the topic is empty")
	case delivery.ID == "":
		return inboxRow{}, errors.New("the id is empty")
	case key == "":
		return inboxRow{}, errors.New("the key is empty")
	case len(identity) > maxIdentityBytes:
		return inboxRow{}, fmt.Errorf("the id and its fingerprint take %d bytes, but the limit is %d", len(identity), maxIdentityBytes)
	}
	row := inboxRow{subscriptionID: subscriptionID(config.Group, delivery.Topic), bornMs: cmp.Or(bornMsWithDelay(delivery), time.Now().UnixMilli())}
	digest := digestOf(config.Group, delivery.Topic, delivery.Tag, key)
	if prefix := timeAndCounter(delivery.ID); key == identity && prefix != nil {
		row.key = slices.Concat(prefix, digest[:9])
	} else {
		row.key = slices.Concat([]byte{0xFF}, []byte(key[:min(len(key), 32)]), digest[:16])
	}
	if key != identity {
		row.messageID = []byte(identity)
	}
	return row, nil
}

func parametersOf(rows []inboxRow) (values []parameters) {
	nowMs := time.Now().UnixMilli()
	for _, row := range rows {
		values = append(values, parameters{
			"subscription_id": row.subscriptionID, "now_ms": nowMs, "born_ms": row.bornMs, "row_key": row.key, "message_id": row.messageID,
		})
	}
	return values
}

// paddedKeysOf repeats the last key up to a power of two, because each number of keys is another prepared statement.
func paddedKeysOf(rows []inboxRow) (values []parameters) {
	for index := range 1 << bits.Len(uint(len(rows)-1)) {
		values = append(values, parameters{"row_key": rows[min(index, len(rows)-1)].key})
	}
	return values
}

func subscriptionID(group, topic string) int64 {
	groupHash := sha256.Sum256([]byte(group))
	topicHash := sha256.Sum256([]byte(topic))
	return int64(binary.BigEndian.Uint64(slices.Concat(groupHash[:4], topicHash[:4])) & math.MaxInt64)
}

func digestOf(parts ...string) [sha256.Size]byte {
	var input []byte
	for _, part := range parts {
		input = binary.BigEndian.AppendUint32(input, uint32(len(part)))
		input = append(input, part...)
	}
	return sha256.Sum256(input)
}

// timeAndCounter returns the six bytes that keep rows roughly in time order, or nil for an id of another format.
func timeAndCounter(id string) []byte {
	if len(id) < 32 || strings.Trim(id, "0123456789abcdefABCDEF") != "" {
		return nil
	}
	digits := id[len(id)-12:]
	// The ids of gRPC clients have 34 digits.
	if len(id) == 34 {
		digits = id[18:26] + id[30:]
	}
	decoded, _ := hex.DecodeString(digits) // The digits were checked above.
	return decoded
}

func bornMsWithDelay(delivery Delivery) int64 {
	bornMs := delivery.Born.UnixMilli()
	if bornMs <= 0 {
		return 0
	}
	delayMs, err := strconv.ParseInt(delivery.Properties[delayProperty], 10, 64)
	if err != nil || delayMs <= 0 {
		return bornMs
	}
	return bornMs + min(delayMs, math.MaxInt64-bornMs)
}

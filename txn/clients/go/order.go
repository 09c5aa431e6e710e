// Commit order: the row of an order key, and the choice of a new key's queue.

package checkback

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"checkback.example/checkback/internal/wire"
	"github.com/google/uuid"
)

const (
	// routeLifetime is how long a topic's route is cached. After it, new order keys can go to a newly added broker.
	routeLifetime = 30 * time.Second
	// maxRoutes limits the cache of a service that computes the names of its topics.
	maxRoutes = 1024
)

// insertOrderedMarker locks the order key's row, inserts the marker, and records it as the key's latest message. It adds
// the key, its queue and its previous message to properties.
func (p *brokerBackend) insertOrderedMarker(ctx context.Context, tx TxAdapter, id uuid.UUID, message Message, properties map[string]string) error {
	primaryKey := []any{[]byte(p.group), []byte(message.Topic), []byte(message.OrderKey)}
	hour := unixMillis(id) / time.Hour.Milliseconds()
	var lastID, home []byte
	var err error
	if p.statements.selectOrder == "" {
		err = tx.QueryRow(ctx, p.statements.lockOrder, append(primaryKey, hour)...).Scan(&lastID, &home)
	} else if _, err = tx.Exec(ctx, p.statements.lockOrder, append(primaryKey, hour)...); err == nil {
		err = tx.QueryRow(ctx, p.statements.selectOrder, primaryKey...).Scan(&lastID, &home)
	}
	if isConflict(err) {
		return fmt.Errorf("the order key conflicts with another writer, so run the transaction again: %w", err)
	}
	if err != nil {
		return fmt.Errorf("lock the order key: %w", err)
	}
	if len(lastID) == 0 {
		homes, err := p.routes.homes(ctx, p.transport, message.Topic)
		if err != nil {
			return fmt.Errorf("choose a queue for the order key: %w", err)
		}
		home = []byte(homes[rand.IntN(len(homes))])
	} else {
		after, err := uuid.FromBytes(lastID)
		if err != nil {
			return fmt.Errorf("read last_tx_id of checkback_order: %w", err)
		}
		properties["CHECKBACK_AFTER"] = after.String()
	}
	properties["CHECKBACK_ORDER_KEY"] = message.OrderKey
	properties["CHECKBACK_HOME"] = string(home)

	if err := p.insertMarker(ctx, tx, id, message, properties); err != nil {
		return err
	}
	if _, err := tx.Exec(ctx, p.statements.updateOrder, append([]any{id[:], home, hour}, primaryKey...)...); err != nil {
		return fmt.Errorf("update the order key: %w", err)
	}
	return nil
}

type routeCache struct {
	mutex   sync.Mutex
	byTopic map[string]route
}

type route struct {
	homes   []string
	expires time.Time
}

// homes returns at least one writable queue, as BROKER_NAME:QUEUE_ID.
func (c *routeCache) homes(ctx context.Context, broker *transport, topic string) ([]string, error) {
	c.mutex.Lock()
	cached := c.byTopic[topic]
	c.mutex.Unlock()
	if time.Now().Before(cached.expires) {
		return cached.homes, nil
	}
	queues, err := broker.queryRoute(ctx, topic)
	if err != nil {
		return nil, err
	}
	homes := writableQueues(queues)
	if len(homes) == 0 {
		return nil, errors.New("the topic has no writable queue: check its permissions")
	}
	c.mutex.Lock()
	defer c.mutex.Unlock()
	if c.byTopic == nil || len(c.byTopic) >= maxRoutes {
		c.byTopic = map[string]route{}
	}
	c.byTopic[topic] = route{homes, time.Now().Add(routeLifetime)}
	return homes, nil
}

func (c *routeCache) remove(topic string) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	delete(c.byTopic, topic)
}

// writableQueues numbers each master's writable queues from 0, as the broker stores them. The ids in a gRPC route differ
// from those, because a route numbers read-only queues first.
func writableQueues(queues []*wire.MessageQueue) []string {
	var homes []string
	counts := map[string]int{}
	for _, queue := range queues {
		isWritable := queue.Permission == wire.Permission_WRITE || queue.Permission == wire.Permission_READ_WRITE
		if isWritable && queue.GetBroker().GetId() == 0 {
			name := queue.GetBroker().GetName()
			homes = append(homes, fmt.Sprintf("%s:%d", name, counts[name]))
			counts[name]++
		}
	}
	return homes
}

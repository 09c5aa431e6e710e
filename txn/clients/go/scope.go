// Which messages of one receive must run in their order.

package checkback

import (
	"strconv"

	"checkback.example/checkback/internal/wire"
)

// orderScope is the queue in an ordered consumer, and otherwise the order key.
type orderScope string

// noScope is that of a message that waits for no other.
const noScope orderScope = ""

func scopeOf(system *wire.SystemProperties, isOrdered bool) orderScope {
	if isOrdered {
		return orderScope(strconv.Itoa(int(system.GetQueueId())))
	}
	return orderScope(system.GetMessageGroup())
}

// scopeSet never has noScope.
type scopeSet map[orderScope]bool

func (s scopeSet) add(scope orderScope) {
	if scope != noScope {
		s[scope] = true
	}
}

// hasScopeAcrossShards says whether sorting the tasks by shard could swap two of one scope.
func hasScopeAcrossShards[T any](tasks []*task[T]) bool {
	shards := map[orderScope]*database[T]{}
	for _, t := range tasks {
		if shard, isKnown := shards[t.scope]; isKnown && t.scope != noScope && shard != t.database {
			return true
		}
		shards[t.scope] = t.database
	}
	return false
}

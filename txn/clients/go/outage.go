// Whether a database is available, and when to check that again.

package checkback

import (
	"sync"
	"time"
)

const maxCheckPause = 5 * time.Second

type outage struct {
	mutex      sync.Mutex
	isActive   bool
	began      time.Time
	ended      time.Time
	nextCheck  time.Time
	isChecking bool
}

// record returns false if the outage is known.
func (o *outage) record() bool {
	o.mutex.Lock()
	defer o.mutex.Unlock()
	if o.isActive {
		return false
	}
	// If the check passes although each commit fails, that is still one outage.
	if time.Since(o.ended) > maxCheckPause {
		o.began = time.Now()
	}
	o.isActive = true
	o.nextCheck = time.Now().Add(time.Second)
	return true
}

func (o *outage) end() {
	o.mutex.Lock()
	defer o.mutex.Unlock()
	if o.isActive {
		o.isActive = false
		o.ended = time.Now()
	}
}

// duration is 0 while the database is available.
func (o *outage) duration() time.Duration {
	o.mutex.Lock()
	defer o.mutex.Unlock()
	if !o.isActive {
		return 0
	}
	return time.Since(o.began)
}

// pause grows with the outage.
func (o *outage) pause(limit time.Duration) time.Duration {
	return min(max(o.duration()/2, time.Second), limit)
}

// lasts says whether there is an outage. If a check is due, it runs that in the background.
func (o *outage) lasts(check func() error) bool {
	o.mutex.Lock()
	defer o.mutex.Unlock()
	if o.isActive && !o.isChecking && time.Now().After(o.nextCheck) {
		o.isChecking = true
		go func() {
			if check() == nil {
				o.end()
			}
			next := time.Now().Add(o.pause(maxCheckPause))
			o.mutex.Lock()
			defer o.mutex.Unlock()
			o.isChecking = false
			o.nextCheck = next
		}()
	}
	return o.isActive
}

package streamaudit

import (
	"encoding/json"
	"maps"
	"sync"
	"time"

	"unibus.internal/bus"
)

// This file decides whether a request changes a stream or deletes a durable consumer. The request doesn't say, and by
// the time a server could be asked, it has been carried out. So each node remembers the streams and consumers.

const (
	// maxKnown limits the streams, and the consumers, that are remembered from requests.
	maxKnown = 100_000
	// settleTime is how long the servers may take to apply a request. Until then, the request outranks their reports.
	settleTime = 2 * time.Second
	// forgetAfter is how long a stream that no server reports is remembered. Its only node may be down.
	forgetAfter = time.Hour
	// notCompared stands for the changes of a request that may have changed anything.
	notCompared = "its settings could not be compared"
)

type streamKey struct {
	account bus.AppAccount
	stream  string
}

type consumerKey struct {
	streamKey
	consumer string
}

type knownStream struct {
	settings settings
	at       time.Time // of the request, or of the start of the survey
}

// knownState has the settings of the streams, and the recently created durable consumers. It does no I/O, and is safe for
// concurrent use.
type knownState struct {
	// wasDurable reports whether the latest statistics have such a durable consumer.
	wasDurable func(account bus.AppAccount, stream, consumer string) bool

	mu       sync.Mutex
	streams  map[streamKey]knownStream
	durables map[consumerKey]bool
	doubtful map[bus.AppAccount]bool // accounts whose streams should be read again
}

func newKnownState(wasDurable func(account bus.AppAccount, stream, consumer string) bool) *knownState {
	return &knownState{
		wasDurable: wasDurable, streams: map[streamKey]knownStream{}, durables: map[consumerKey]bool{}, doubtful: map[bus.AppAccount]bool{},
	}
}

// observe learns from r, whose body is given, and reports whether r needs an audit entry. For an update, it sets
// r.changes.
func (k *knownState) observe(r *request, body []byte, now time.Time) (isAudited bool) {
	key := streamKey{r.account, r.stream}
	switch r.action {
	case createStream:
		k.learnStream(key, body, now)
	case restoreStream:
		var restore struct{ Config json.RawMessage }
		_ = json.Unmarshal(body, &restore) // learnStream ignores an empty configuration
		k.learnStream(key, restore.Config, now)
	case createConsumer:
		k.learnConsumer(consumerKey{key, r.consumer}, body)
	case bus.AuditStreamUpdate:
		r.changes = k.update(key, body, now)
		return r.changes != ""
	case bus.AuditStreamConsumerDelete:
		return k.deleteConsumer(consumerKey{key, r.consumer})
	case bus.AuditStreamDelete:
		k.forgetOlder(key, now)
		return true
	case bus.AuditStreamPurge:
		return true
	}
	return false
}

// learnStream remembers a new stream. A request to create one that exists changes nothing.
func (k *knownState) learnStream(key streamKey, config []byte, now time.Time) {
	wanted, err := parseSettings(config)
	k.mu.Lock()
	defer k.mu.Unlock()
	if _, exists := k.streams[key]; exists || err != nil || len(k.streams) >= maxKnown {
		k.doubtful[key.account] = true
		return
	}
	k.streams[key] = knownStream{wanted, now}
}

// update returns what a request with this configuration changes, and assumes that it succeeds until the servers report
// otherwise.
func (k *knownState) update(key streamKey, config []byte, now time.Time) (changes string) {
	wanted, err := parseSettings(config)
	k.mu.Lock()
	defer k.mu.Unlock()

	known, exists := k.streams[key]
	switch {
	case !exists:
		// Libraries try an update before they create a stream. If it does exist, this node has missed its creation or has
		// just started, and the other node that sees the request knows it.
	case err != nil:
		changes = notCompared
	default:
		changes = known.settings.changesTo(wanted)
		if changes == "" {
			return ""
		}
		k.streams[key] = knownStream{wanted, now}
	}
	k.doubtful[key.account] = true
	return changes
}

// forgetOlder forgets a stream that was deleted at the given time, unless it has been seen since.
func (k *knownState) forgetOlder(key streamKey, deletedAt time.Time) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if !k.streams[key].at.After(deletedAt) {
		delete(k.streams, key)
	}
}

// learnConsumer remembers a durable consumer, because the statistics list it only later.
func (k *knownState) learnConsumer(key consumerKey, body []byte) {
	var create struct {
		Config struct {
			Durable string `json:"durable_name"`
		} `json:"config"`
	}
	if json.Unmarshal(body, &create) != nil || create.Config.Durable == "" {
		return
	}

	k.mu.Lock()
	defer k.mu.Unlock()
	if len(k.durables) >= maxKnown {
		clear(k.durables) // the statistics have nearly all of them by now
	}
	k.durables[key] = true
}

// deleteConsumer forgets a consumer, and reports whether it was durable.
func (k *knownState) deleteConsumer(key consumerKey) bool {
	k.mu.Lock()
	wasCreated := k.durables[key]
	delete(k.durables, key)
	k.mu.Unlock()
	return wasCreated || k.wasDurable(key.account, key.stream, key.consumer)
}

// doubt asks for account's streams to be read again.
func (k *knownState) doubt(account bus.AppAccount) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.doubtful[account] = true
}

// takeDoubtful returns the accounts whose streams should be read again.
func (k *knownState) takeDoubtful() map[bus.AppAccount]bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	accounts := k.doubtful
	k.doubtful = map[bus.AppAccount]bool{}
	return accounts
}

// load stores the settings that the servers have reported in a survey that began at askedAt.
func (k *knownState) load(reported map[streamKey]settings, askedAt time.Time) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for key, current := range reported {
		known, exists := k.streams[key]
		if exists && askedAt.Sub(known.at) < settleTime && known.settings.changesTo(current) != "" {
			k.doubtful[key.account] = true
			continue
		}
		k.streams[key] = knownStream{current, askedAt}
	}
}

// forgetMissing forgets the streams that have long been missing. Call it after a survey of all accounts.
func (k *knownState) forgetMissing(now time.Time) {
	k.mu.Lock()
	defer k.mu.Unlock()
	maps.DeleteFunc(k.streams, func(_ streamKey, s knownStream) bool { return now.Sub(s.at) > forgetAfter })
}

package storecheck

import (
	"encoding/json"
	"slices"
	"time"

	"github.com/klauspost/compress/s2"

	"unibus.internal/bus/wire/wildcard"
	"unibus.internal/internal/natsd/jsapi"
)

// expiryClockMargin allows for a clock that was set back after the server had expired a message.
const expiryClockMargin = time.Minute

// streamConfig holds the retention settings from a stream's meta.inf, which determine the messages
// that the server may remove on its own.
type streamConfig struct {
	Replicas int `json:"num_replicas"`
	jsapi.Removal
	Compression string `json:"compression"`
}

// mayHaveExpired reports whether the server may have expired a message by now.
func (c streamConfig) mayHaveExpired(sample sampleMessage, now time.Time) bool {
	return c.MaxAge > 0 && now.Sub(time.Unix(0, sample.Time)) > c.MaxAge-expiryClockMargin
}

// logChanges summarizes the operations on a stream that are in the Raft log after the snapshot.
type logChanges struct {
	lastWriteBySubject map[string]int64 // time of the newest message on each subject
	messages, bytes    int64
	deleted            map[uint64]bool
	purgeFilters       []string // subject filters of the purges
	hasUnknownEntry    bool     // an entry could not be parsed, and may have removed anything
}

// add parses one Raft log record and adds its stream operations to the summary.
func (c *logChanges) add(r *record) {
	if !eachOperation(r, c.addOperation) {
		c.hasUnknownEntry = true
	}
}

// addOperation adds one operation from a stream's Raft log to the summary. The op codes are those of nats-server.
// Anything that can't be parsed sets hasUnknownEntry.
func (c *logChanges) addOperation(op byte, data []byte) {
	const (
		messageOp           = 4
		purgeOp             = 5
		deleteOp            = 6
		compressedMessageOp = 14
	)

	var err error
	switch op {
	case messageOp:
		c.addMessage(data)
	case compressedMessageOp:
		data, err = s2.Decode(nil, data)
		c.addMessage(data)
	case purgeOp:
		var purge removal
		err = json.Unmarshal(data, &purge)
		c.purgeFilters = append(c.purgeFilters, purge.Request.Filter)
	case deleteOp:
		var deletion removal
		err = json.Unmarshal(data, &deletion)
		c.deleted[deletion.Seq] = true
	default:
		c.hasUnknownEntry = true
	}

	c.hasUnknownEntry = c.hasUnknownEntry || err != nil
}

// removal is the data of a purge or delete operation in a stream's Raft log.
type removal struct {
	Seq     uint64 `json:"seq"`
	Request struct {
		Filter string `json:"filter"`
	} `json:"request"`
}

// addMessage adds the uncompressed data of an operation that stores a message.
func (c *logChanges) addMessage(data []byte) {
	d := decoder{data: data}
	d.u64() // sequence
	timestamp := int64(d.u64())
	subject := string(d.take(d.u16()))

	c.lastWriteBySubject[subject] = max(c.lastWriteBySubject[subject], timestamp)
	c.messages++
	c.bytes += int64(len(data) + recordHeaderLen)
	c.hasUnknownEntry = c.hasUnknownEntry || d.failed
}

// missingSample describes a sample message that is no longer on disk, although the snapshot does not list it as removed.
type missingSample struct {
	sampleMessage
	config       streamConfig
	reconfigured bool // the stream's settings changed after the snapshot, so its limits may have been lower
	log          *logChanges
	isOldest     bool  // no older message is left
	newerBytes   int64 // total size of the blocks with newer messages
	newerSeqs    int64 // number of later messages, on disk or in the snapshot
}

// isExplained reports whether the server may have removed the missing message on purpose, through a deletion, a purge
// or a stream limit. It does no I/O.
func (s missingSample) isExplained() bool {
	config := s.config
	log := s.log

	switch {
	// Assume a removal if the Raft log has an entry that can't be parsed or deletes this message, if the stream removes
	// consumed messages, or if a new message may have been a rollup.
	case log.hasUnknownEntry, log.deleted[s.Seq], config.Retention != "limits", config.AllowRollup && log.messages > 0:
		return true
	case slices.ContainsFunc(log.purgeFilters, func(filter string) bool { return matchesFilter(filter, s.Subject) }):
		return true
	// A newer message on the same subject may have replaced it.
	case config.MaxPerSubject > 0 && (log.lastWriteBySubject[s.Subject] > s.Time || s.reconfigured):
		return true
	case !s.isOldest: // the remaining limits only remove the oldest messages
		return false
	case s.reconfigured: // the limits may have been lower before the settings changed
		return true
	}

	// After a power cut the newest messages may be only in the Raft log, so add the log's messages to those on disk.
	// This can count a message twice, which errs on the side of not reporting damage.
	exceedsBytes := config.MaxBytes > 0 && s.Size+s.newerBytes+log.bytes > config.MaxBytes
	exceedsMessages := config.MaxMsgs > 0 && s.newerSeqs+log.messages >= config.MaxMsgs
	return config.Discard == "old" && (exceedsBytes || exceedsMessages)
}

// mayBeExplained is like isExplained, but for a missing message that wasn't a sample, so less is known about it. Its
// subject and TTL are unknown, its time is a lower bound, and its size is an upper bound.
func (s missingSample) mayBeExplained(now time.Time) bool {
	mayBeReplaced := s.config.MaxPerSubject > 0 && s.log.messages > 0
	mayBeExpired := s.config.AllowTTL || (s.isOldest && s.config.mayHaveExpired(s.sampleMessage, now))
	return mayBeReplaced || mayBeExpired || len(s.log.purgeFilters) > 0 || s.isExplained()
}

// matchesFilter reports whether a subject matches the filter of a purge. An empty filter matches every subject.
func matchesFilter(filter, subject string) bool {
	return filter == "" || wildcard.Matches(filter, subject)
}

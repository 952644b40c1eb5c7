package backup

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/jsapi"
	"unibus.internal/internal/wildcard"
)

// This file adjusts a stream so that nats-server accepts its restore. The server checks the messages and consumers of a restore
// against the stream's present settings, although a program may have changed the settings after the messages were stored.

const (
	// unfinishedKey is in the metadata of a stream while it has interim settings. Its value is the digest of the messages.
	unfinishedKey = "unibus.restoring"
	// unusedSubjectPrefix begins the subject of a stream that is to take no messages. nats-server demands a subject.
	unusedSubjectPrefix = "$UNIBUS.unused."
)

// ParseStreamName returns a bus.Invalid error unless nats-server accepts name for a stream.
func ParseStreamName(name string) (string, error) {
	const maxNameBytes = 255
	isForbidden := func(r rune) bool { return r <= ' ' || r == 0x7f || strings.ContainsRune(`.*>/\`, r) }
	if name == "" || len(name) > maxNameBytes || strings.ContainsFunc(name, isForbidden) {
		return "", bus.E(bus.Invalid, `the name of a stream has 1 to %d bytes, and no space or any of . * > / \`, maxNameBytes)
	}
	return name, nil
}

// withFields returns a JSON object with some fields replaced.
func withFields(object json.RawMessage, changes fields) (json.RawMessage, error) {
	var all map[string]json.RawMessage
	err := json.Unmarshal(object, &all)
	if err != nil || all == nil {
		return nil, errors.New("a configuration is not a JSON object")
	}
	for name, value := range changes {
		if all[name], err = json.Marshal(value); err != nil {
			return nil, err
		}
	}
	return json.Marshal(all)
}

func (w *streamWriter) chooseSettings() {
	w.lasting = fields{}
	if w.As != "" {
		w.lasting = settingsOfCopy(w.As)
	} else {
		w.interim = interimSettings(w.saved, len(w.paused) > 0)
	}
	if w.restorer.options.anyPlacement {
		w.lasting["placement"] = nil
	}
}

// settingsOfCopy returns the changes that keep a copy from taking, sending or removing any message. The limit of messages per subject
// stays, because clients recognize a key-value bucket by it.
func settingsOfCopy(name string) fields {
	return fields{
		"name": name, "subjects": []string{unusedSubjectPrefix + name}, "subject_transform": nil,
		"mirror": nil, "mirror_direct": false, "sources": nil, "republish": nil, "allow_msg_schedules": false,
		"retention": "limits", "max_age": 0, "allow_msg_ttl": false, "subject_delete_marker_ttl": 0,
		"max_msgs": -1, "max_bytes": -1, "max_msg_size": -1, "max_consumers": -1, "first_seq": 0,
	}
}

// mayLoseInterest reports whether a follower could remove a message of an interest stream that a consumer still needs. Followers get
// the restored consumers one by one, and remove what all of those that they have so far have acknowledged.
//
// A stream that a mirror or a source reads is left out: while it had limits retention, that reader would not return to its own consumer.
func mayLoseInterest(s *savedStream) bool {
	isOfMirror := func(c streamConsumer) bool { return settingsOf(c.Config).AckPolicy == "flow_control" }
	return s.settings.Retention == "interest" && len(s.ConsumerStates) > 1 && !slices.ContainsFunc(s.ConsumerStates, isOfMirror)
}

// interimSettings returns the changes without which the servers would refuse or alter a part of the stream. If there are any, or
// mustFinish is set, they include the mark unfinishedKey.
func interimSettings(s *savedStream, mustFinish bool) fields {
	changes := fields{}
	settings := s.settings
	if settings.MaxMessageSize > 0 && s.sizes.stored > settings.MaxMessageSize {
		changes["max_msg_size"] = -1
	}
	if settings.FirstSeq > max(s.FirstSeq, 1) {
		changes["first_seq"] = 0
	}
	if settings.MaxConsumers > 0 && len(s.ConsumerStates) > settings.MaxConsumers {
		changes["max_consumers"] = -1
	}
	if mayLoseInterest(s) {
		changes["retention"] = "limits"
	}
	for _, c := range s.ConsumerStates {
		consumer := settingsOf(c.Config)
		// The stream's limits are also the defaults of its consumers, so a durable one would begin to expire.
		wouldExpire := settings.ConsumerLimits.InactiveThreshold > 0 && consumer.InactiveThreshold == 0
		wouldBeLimited := settings.ConsumerLimits.MaxAckPending > 0 && consumer.MaxAckPending == 0
		if wouldExpire || wouldBeLimited {
			changes["consumer_limits"] = fields{}
		}
		takesDeliveries := func(subject string) bool { return wildcard.Matches(subject, consumer.DeliverSubject) }
		if consumer.DeliverSubject != "" && slices.ContainsFunc(settings.Subjects, takesDeliveries) {
			changes["subjects"] = []string{unusedSubjectPrefix + s.Stream}
		}
	}
	if len(changes) > 0 || mustFinish {
		metadata := map[string]string{}
		maps.Copy(metadata, settings.Metadata)
		metadata[unfinishedKey] = s.SHA256
		changes["metadata"] = metadata
	}
	return changes
}

// giveUpSetting drops a setting that the servers have refused because of something outside the stream, and reports
// whether it has dropped one.
func (w *streamWriter) giveUpSetting(refusal error) bool {
	var name string
	var without any
	switch {
	case jsapi.HasErrCode(refusal, jsapi.CodeMirrorSizeTooSmall), jsapi.HasErrCode(refusal, jsapi.CodeSourceSizeTooSmall):
		name, without = "max_msg_size", -1
	case jsapi.HasErrCode(refusal, jsapi.CodeNoPeers) && w.saved.settings.Placement != nil:
		name = "placement"
	}
	if _, isChanged := w.lasting[name]; name == "" || isChanged {
		return false
	}
	w.lasting[name] = without
	w.note("it has no %s any more, because the servers say: %v", name, refusal)
	return true
}

// renameSubject returns a message as it is in the copy of a bucket or object store. Clients derive the subjects from its name.
func (r *StreamReport) renameSubject(e entry) entry {
	for streamPrefix, subjectPrefix := range map[string]string{"KV_": "$KV.", "OBJ_": "$O."} {
		bucket, staysBucket := strings.CutPrefix(r.As, streamPrefix)
		if !staysBucket || !strings.HasPrefix(r.Stream, streamPrefix) {
			continue
		}
		if rest, isOfBucket := strings.CutPrefix(e.name, subjectPrefix); isOfBucket {
			if _, key, hasKey := strings.Cut(rest, "."); hasKey {
				e.name = subjectPrefix + bucket + "." + key
			}
		}
	}
	return e
}

// In a restore, nats-server drops a message whose ttlHeader has expired, even if the stream ignores that header. To keep the message,
// the header is renamed to pastTTLHeader, which has the same length, so that the stream keeps its size.
const (
	ttlHeader     = "\r\nNats-TTL:"
	pastTTLHeader = "\r\nPast-TTL:"
	// ttlMargin allows for the duration of a restore, and for a server whose clock differs.
	ttlMargin = 5 * time.Hour
)

func withPastTTL(e entry) entry {
	if bytes.Contains(e.header, []byte(ttlHeader)) {
		e.header = bytes.ReplaceAll(e.header, []byte(ttlHeader), []byte(pastTTLHeader))
	}
	return e
}

// expiresBefore reports whether a message has a TTL that ends before the given time.
func (e entry) expiresBefore(at time.Time) bool {
	_, rest, hasTTL := bytes.Cut(e.header, []byte(ttlHeader))
	if !hasTTL {
		return false
	}
	value, _, _ := strings.Cut(string(rest), "\r\n")
	value = strings.TrimSpace(value)
	age := at.Sub(time.Unix(0, e.nanos))
	if seconds, err := strconv.ParseInt(value, 10, 64); err == nil {
		return seconds > 0 && float64(seconds) < age.Seconds()
	}
	ttl, err := time.ParseDuration(value)
	return err == nil && ttl < age
}

// messageFitter changes the headers for which the servers would drop or refuse a message, whatever the stream's settings.
type messageFitter struct {
	maxPayload   int
	keepsExpired bool // the stream ignores TTL headers, which a mirror still gets from its origin
	now          time.Time

	expired, oversized int
}

func (f *messageFitter) fit(e entry) entry {
	if f.keepsExpired && e.expiresBefore(f.now.Add(ttlMargin)) {
		f.expired++
		e = withPastTTL(e)
	}
	if e.size() > f.maxPayload {
		f.oversized++
		e = withoutSource(e)
	}
	return e
}

func (f *messageFitter) notes() (notes []string) {
	if f.expired > 0 {
		notes = append(notes, fmt.Sprintf("%d messages have Past-TTL in place of their header Nats-TTL, for which the servers would drop them", f.expired))
	}
	if f.oversized > 0 {
		notes = append(notes, fmt.Sprintf("%d messages lack their header Nats-Stream-Source, with which they exceed max_payload", f.oversized))
	}
	return notes
}

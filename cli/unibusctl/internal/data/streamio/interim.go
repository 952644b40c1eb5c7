package streamio

import (
	"maps"
	"slices"

	"unibus.internal/internal/jsapi"
	"unibus.internal/internal/wildcard"
)

// This file has the settings of a stream until it is open. nats-server checks the messages and consumers of an upload against the
// stream's present settings, although a program may have changed the settings after they were stored.

// UnusedSubject returns the subject of a stream that is to take no messages. nats-server demands a subject.
func UnusedSubject(name string) string { return "$UNIBUS.unused." + name }

// ClosedSettings returns the changes with which no program's message reaches a stream.
func ClosedSettings(name string) jsapi.Fields {
	return jsapi.Fields{"subjects": []string{UnusedSubject(name)}, "subject_transform": nil, "republish": nil}
}

// AddTo returns the change that adds the mark to a stream's metadata.
func (m Mark) AddTo(c jsapi.StreamConfig) jsapi.Fields {
	metadata := map[string]string{}
	maps.Copy(metadata, c.Metadata)
	metadata[m.Key] = m.Value
	return jsapi.Fields{"metadata": metadata}
}

// beginsAlone reports whether the stream has one replica after its upload and any handover, and gets the others later. Of several
// replicas, the one that receives an upload keeps its own time of creation. That time identifies the stream, so a stream that sources it
// would take each new leader for a new origin, and copy everything again.
func (w *Writer) beginsAlone() bool {
	if w.isPair {
		return true
	}
	return w.own().Replicas > 1 && w.rights.updatesStreams
}

// mayLoseInterest reports whether a new replica could remove a message that a consumer still needs. It gets the messages first and then
// the consumers one by one, and removes what none of those that it has so far is interested in.
//
// A stream with an early reader is left out: while it had limits retention, that reader would not return to its own consumer.
func (w *Writer) mayLoseInterest() bool {
	return w.own().Retention == "interest" && w.beginsAlone() && !w.HasEarlyReader
}

// interimSettings returns the changes without which the servers would refuse or alter a part of the stream. If any step is left after the
// upload, they include the mark.
func (w *Writer) interimSettings() jsapi.Fields {
	own := w.own()
	changes := w.settingsForConsumers(own)
	if own.MaxMessageSize > 0 && w.LargestMessage > own.MaxMessageSize {
		changes["max_msg_size"] = -1
	}
	if own.FirstSeq > max(w.FirstSeq, 1) {
		changes["first_seq"] = 0
	}
	if own.MaxConsumers > 0 && len(w.Consumers) > own.MaxConsumers {
		changes["max_consumers"] = -1
	}
	if w.mayLoseInterest() {
		changes["retention"] = "limits"
	}
	if w.beginsAlone() {
		changes["num_replicas"] = 1
	}
	if w.beginsAlone() && !own.IsSelfDriven() { // one replica must confirm no message
		maps.Copy(changes, ClosedSettings(own.Name))
	}
	maps.Copy(changes, w.Interim)
	if len(changes) > 0 || w.hasPendingMessages() {
		maps.Copy(changes, w.Mark.AddTo(own))
	}
	if w.isPair {
		changes["num_replicas"] = 2
		maps.Copy(changes, Mark{Key: uploaderKey}.AddTo(own.With(changes)))
	}
	return changes
}

// settingsForConsumers returns the changes without which the servers would refuse or alter a consumer that is uploaded or updated.
func (w *Writer) settingsForConsumers(own jsapi.StreamConfig) jsapi.Fields {
	changes := jsapi.Fields{}
	for _, c := range w.Consumers {
		consumer := c.settings()
		// The stream's limits are also the defaults of its consumers, so a durable one would begin to expire. A held one exceeds them.
		wouldBeLimited := own.ConsumerLimits.MaxAckPending > 0 && consumer.MaxAckPending == 0
		if own.ConsumerLimits.InactiveThreshold > 0 || wouldBeLimited {
			changes["consumer_limits"] = jsapi.Fields{}
		}
		takesDeliveries := func(subject string) bool { return wildcard.Matches(subject, consumer.DeliverSubject) }
		if consumer.DeliverSubject != "" && slices.ContainsFunc(own.Subjects, takesDeliveries) {
			changes["subjects"] = []string{UnusedSubject(own.Name)}
		}
	}
	return changes
}

// giveUpSetting drops a setting that the servers have refused because of something outside the stream, and reports
// whether it has dropped one.
func (w *Writer) giveUpSetting(refusal error) bool {
	var name string
	var without any
	switch {
	case jsapi.HasErrCode(refusal, jsapi.CodeMirrorSizeTooSmall), jsapi.HasErrCode(refusal, jsapi.CodeSourceSizeTooSmall):
		name, without = "max_msg_size", -1
	case jsapi.HasErrCode(refusal, jsapi.CodeNoPeers) && w.Config.Placement != nil:
		name = "placement"
	}
	if _, isChanged := w.Changes[name]; name == "" || isChanged {
		return false
	}
	w.Changes[name] = without
	w.note("it has no %s any more, because the servers say: %v", name, refusal)
	return true
}

package streamcopy

import (
	"maps"
	"math"
	"strconv"

	"unibus.internal/cli/unibusctl/internal/data/streamio"
	"unibus.internal/internal/account/applimit"
	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/natsd/stream"
)

// This file chooses the settings of a copy, both while it is inactive and after it has been activated.

// inactiveCopyKey is the stream metadata key that marks a copy that isn't active yet. Its value is the last sequence
// that was copied.
const inactiveCopyKey = "unibus.inert-copy"

// inactiveCopyEnd returns the last sequence that was copied into the stream. It returns false unless the stream is an
// inactive copy.
func (s *streamInfo) inactiveCopyEnd() (uint64, bool) {
	end, err := strconv.ParseUint(s.Config.Metadata[inactiveCopyKey], 10, 64)
	return end, err == nil
}

// isInactiveCopy reports whether the stream is a copy that a final run hasn't activated yet.
func (s *streamInfo) isInactiveCopy() bool {
	_, isInactive := s.inactiveCopyEnd()
	return isInactive
}

// describeOldStream describes the old stream and its consumers in the form that a streamio.Writer needs to recreate them.
func (j *job) describeOldStream() streamio.Stream {
	state := j.old.State
	extent := stream.Extent{Messages: state.Messages, FirstSeq: state.FirstSeq, LastSeq: state.LastSeq}

	// Normalize the first sequence of an empty stream.
	switch {
	case state.LastSeq == 0:
		extent.FirstSeq = 0
	case state.Messages == 0:
		extent.FirstSeq = state.LastSeq + 1
	}

	// A consumer keeps its own replica count only if that is 3, or is lower and --keep-replicas selects the stream.
	consumers, _ := streamio.SelectConsumers(streamio.Listing{Consumers: j.old.consumers}, state.LastSeq)
	for i, c := range consumers {
		consumerReplicas := jsapi.ConsumerConfigOf(c.Config).Replicas
		isKept := consumerReplicas == clusterReplicas || (j.wantsOldReplicaCount() && consumerReplicas < clusterReplicas)
		if !isKept {
			consumers[i].Config = jsapi.WithFields(c.Config, jsapi.Fields{"num_replicas": 0}) // 0 means the same as the stream
		}
	}

	return streamio.Stream{
		Config: j.old.Config, Created: j.old.Created, Extent: extent, Bytes: int64(state.Bytes), Consumers: consumers,
		LargestMessage: math.MaxInt, // unknown until all messages have been read
	}
}

func (j *job) newWriter(changes jsapi.Fields) *streamio.Writer {
	return &streamio.Writer{
		Client: j.run.New, Stream: j.describeOldStream(), Mark: inactiveCopyMark(j.old.State.LastSeq),
		Changes: changes, Interim: j.inactiveSettings(), HasEarlyReader: j.hasEarlyReader, SingleReplicaReason: j.singleReplicaReason, Log: j.log,
	}
}

// chooseSettingChanges returns the settings that the finished copy gets in place of the old stream's: its replica count, no
// placement, no server-generated metadata, and mirrors or sources that read other accounts through shares. It also resets a
// persist_mode or max_consumers that the copy can't have.
func (j *job) chooseSettingChanges() jsapi.Fields {
	config := j.old.Config
	changes := jsapi.Fields{"num_replicas": j.targetReplicas(), "placement": nil, "metadata": withoutServerMetadata(config.Metadata)}

	if config.PersistMode == "async" && j.targetReplicas() > 1 {
		changes["persist_mode"] = "default"
		j.note("it has no persist_mode async any more, which needs a single replica")
	}

	if applimit.FitsNoAccount(config.MaxConsumers) {
		changes["max_consumers"] = -1
		j.note("it has no max_consumers any more, because no account can allow %d consumers", config.MaxConsumers)
	}

	j.addOriginChanges(changes)
	return changes
}

// inactiveSettings returns the temporary settings that keep a stream's copy from changing until the migration activates
// it. It returns nil in the one case in which that isn't possible: the final copy of a stream with a mirror, sources or
// schedules.
func (j *job) inactiveSettings() jsapi.Fields {
	// The server itself adds messages to such a self-driven stream. A mirror or schedules can't be turned on after a
	// stream is created, so the final copy must have its real settings from the start. A rehearsal's copy can go
	// without them, because the final run replaces it.
	if j.run.Final && j.old.Config.IsSelfDriven() {
		return nil
	}

	// Keep applications' messages out, and turn off everything with which the server would add its own. nil removes a
	// setting.
	changes := streamio.ClosedSettings(j.name())
	maps.Copy(changes, jsapi.Fields{"mirror": nil, "mirror_direct": false, "sources": nil, "allow_msg_schedules": false, "subject_delete_marker_ttl": 0})
	return changes
}

func inactiveCopyMark(lastSeq uint64) streamio.Mark {
	return streamio.Mark{Key: inactiveCopyKey, Value: strconv.FormatUint(lastSeq, 10)}
}

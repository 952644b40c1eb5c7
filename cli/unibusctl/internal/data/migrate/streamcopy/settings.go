package streamcopy

import (
	"maps"
	"math"
	"strconv"

	"unibus.internal/bus/stream"
	"unibus.internal/cli/unibusctl/internal/data/streamio"
	"unibus.internal/internal/jsapi"
)

// This file has the settings of a copy, while it is inert and afterwards.

// inertKey is in the metadata of a copy that is not active. Its value is the last sequence that was copied.
const inertKey = "unibus.inert-copy"

// inertEnd returns the last sequence that was copied. It reports false unless the stream is an inert copy.
func (s *streamInfo) inertEnd() (uint64, bool) {
	end, err := strconv.ParseUint(s.Config.Metadata[inertKey], 10, 64)
	return end, err == nil
}

func (s *streamInfo) isInert() bool {
	_, isInert := s.inertEnd()
	return isInert
}

func (j *job) original() streamio.Stream {
	state := j.old.State
	extent := stream.Extent{Messages: state.Messages, FirstSeq: state.FirstSeq, LastSeq: state.LastSeq}
	switch {
	case state.LastSeq == 0:
		extent.FirstSeq = 0
	case state.Messages == 0:
		extent.FirstSeq = state.LastSeq + 1
	}
	consumers, _ := streamio.SelectConsumers(streamio.Listing{Consumers: j.old.consumers}, state.LastSeq)
	for i, c := range consumers {
		own := jsapi.ConsumerConfigOf(c.Config).Replicas
		isKept := own == replicas || (j.keepsReplicas() && own < replicas)
		if !isKept {
			consumers[i].Config = jsapi.WithFields(c.Config, jsapi.Fields{"num_replicas": 0}) // as many as the stream has
		}
	}
	return streamio.Stream{
		Config: j.old.Config, Created: j.old.Created, Extent: extent, Bytes: state.Bytes, Consumers: consumers,
		LargestMessage: math.MaxInt, // it is known only after the last message
	}
}

func (j *job) newWriter(changes jsapi.Fields) *streamio.Writer {
	return &streamio.Writer{
		Client: j.run.New, Stream: j.original(), Mark: inertMark(j.old.State.LastSeq),
		Changes: changes, Interim: j.inertSettings(), HasEarlyReader: j.hasEarlyReader, WhyAlone: j.whyAlone, Log: j.log,
	}
}

// chooseChanges returns the settings in which the active copy differs from the old stream.
func (j *job) chooseChanges() jsapi.Fields {
	s := j.old.Config
	changes := jsapi.Fields{"num_replicas": j.replicas(), "placement": nil, "metadata": withoutServerMetadata(s.Metadata)}
	if s.PersistMode == "async" && j.replicas() > 1 {
		changes["persist_mode"] = "default"
		j.note("it has no persist_mode async any more, which needs a single replica")
	}
	j.changeOrigins(changes)
	return changes
}

// inertSettings returns the changes with which a copy neither takes nor makes a message.
func (j *job) inertSettings() jsapi.Fields {
	// Mirrors and schedules can be set only when a stream is created. So their final copy gets messages at once, and must treat them
	// as the old stream would.
	if j.run.Final && j.old.Config.IsSelfDriven() {
		return nil
	}
	changes := streamio.ClosedSettings(j.name())
	maps.Copy(changes, jsapi.Fields{"mirror": nil, "mirror_direct": false, "sources": nil, "allow_msg_schedules": false, "subject_delete_marker_ttl": 0})
	return changes
}

func inertMark(lastSeq uint64) streamio.Mark {
	return streamio.Mark{Key: inertKey, Value: strconv.FormatUint(lastSeq, 10)}
}

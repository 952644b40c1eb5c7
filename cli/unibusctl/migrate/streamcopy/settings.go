package streamcopy

import (
	"encoding/json"
	"maps"
	"strconv"

	"unibus.internal/bus/stream"
	"unibus.internal/cli/unibusctl/backup"
)

// This file has the settings of a copy, while it is inert and afterwards.

const (
	replicas = 3
	// inertKey is in the metadata of a copy that is not active. Its value is the last sequence that was copied.
	inertKey = "unibus.inert-copy"
)

// inertEnd returns the last sequence that was copied. It reports false unless the stream is an inert copy.
func (s *streamInfo) inertEnd() (uint64, bool) {
	end, err := strconv.ParseUint(s.settings.Metadata[inertKey], 10, 64)
	return end, err == nil
}

func (s *streamInfo) isInert() bool {
	_, isInert := s.inertEnd()
	return isInert
}

func (j *job) transfer() backup.Transfer {
	state := j.old.State
	extent := stream.Extent{Messages: state.Messages, FirstSeq: state.FirstSeq, LastSeq: state.LastSeq}
	switch {
	case state.LastSeq == 0:
		extent.FirstSeq = 0
	case state.Messages == 0:
		extent.FirstSeq = state.LastSeq + 1
	}
	shared := j.old.settings.StreamSettings
	return backup.Transfer{Settings: shared, Created: j.old.Created, Extent: extent, Bytes: state.Bytes, Consumers: j.old.consumers}
}

// chooseChanges sets the settings in which the active copy differs from the old stream.
func (j *job) chooseChanges() {
	s := j.old.settings
	j.changes = fields{"num_replicas": replicas, "placement": nil, "metadata": withoutServerMetadata(s.Metadata)}
	if s.PersistMode == "async" {
		j.changes["persist_mode"] = "default"
		j.note("it has no persist_mode async any more, which needs a single replica")
	}
	for _, o := range s.origins() {
		if o.External != nil {
			j.note("its origin %s is in another account or domain, and sends nothing unless that is reachable from this account", o.Name)
		}
	}
}

// inertConfig returns the configuration with which the copy is made.
func (j *job) inertConfig() (json.RawMessage, error) {
	s := j.old.settings
	changes := maps.Clone(j.changes)
	maps.Copy(changes, j.transfer().InterimSettings())
	maps.Copy(changes, inertMark(s, j.old.State.LastSeq))
	if j.run.Final && s.isSelfDriven() { // the copy gets messages at once, and must treat them as the old stream would
		return backup.WithFields(j.old.Config, changes)
	}
	maps.Copy(changes, closedSettings(s))
	maps.Copy(changes, fields{
		"mirror": nil, "mirror_direct": false, "sources": nil, "republish": nil, "allow_msg_schedules": false, "subject_delete_marker_ttl": 0,
	})
	return backup.WithFields(j.old.Config, changes)
}

func inertMark(s settings, lastSeq uint64) fields {
	metadata := withoutServerMetadata(s.Metadata)
	metadata[inertKey] = strconv.FormatUint(lastSeq, 10)
	return fields{"metadata": metadata}
}

// closedSettings returns the changes with which no program's message reaches a stream.
func closedSettings(s settings) fields {
	return fields{"subjects": []string{backup.UnusedSubject(s.Name)}, "subject_transform": nil}
}

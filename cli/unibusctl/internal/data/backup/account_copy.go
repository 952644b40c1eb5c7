package backup

import (
	"strings"

	"unibus.internal/cli/unibusctl/internal/data/streamio"
	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/natsd/snapshot"
)

// This file adapts a stream that is restored under another name.

// readOnlyCopySettings returns the configuration changes for a stream that is restored under a different name. They
// keep the copy from receiving, sending or removing any message. The per-subject limit stays, because clients recognize
// a key-value bucket by it.
func readOnlyCopySettings(name string) jsapi.Fields {
	return jsapi.Fields{
		"name": name, "subjects": []string{streamio.UnusedSubject(name)}, "subject_transform": nil,
		"mirror": nil, "mirror_direct": false, "sources": nil, "republish": nil, "allow_msg_schedules": false,
		"retention": "limits", "max_age": 0, "allow_msg_ttl": false, "subject_delete_marker_ttl": 0,
		"max_msgs": -1, "max_bytes": -1, "max_msg_size": -1, "max_consumers": -1, "first_seq": 0,
	}
}

// renameSubject adapts a message's subject if a key-value bucket or object store is restored under another name,
// because clients derive the subjects from the bucket's name. Other messages are returned unchanged.
func (r *StreamReport) renameSubject(m snapshot.Message) snapshot.Message {
	// r.Stream is the original name of the stream, and r.As the new one. Both must be buckets of the same kind.
	for streamPrefix, subjectPrefix := range map[string]string{"KV_": "$KV.", "OBJ_": "$O."} {
		bucket, isBucketName := strings.CutPrefix(r.As, streamPrefix)
		if !isBucketName || !strings.HasPrefix(r.Stream, streamPrefix) {
			continue
		}

		// The subject has the form <prefix><bucket>.<key>.
		if rest, hasPrefix := strings.CutPrefix(m.Subject, subjectPrefix); hasPrefix {
			if _, key, hasKey := strings.Cut(rest, "."); hasKey {
				m.Subject = subjectPrefix + bucket + "." + key
			}
		}
	}
	return m
}

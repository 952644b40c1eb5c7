package backup

import (
	"strings"

	"unibus.internal/cli/unibusctl/internal/data/streamio"
	"unibus.internal/internal/jsapi"
)

// This file changes a stream that is restored under another name.

// settingsOfCopy returns the changes that keep a copy from taking, sending or removing any message. The limit of messages per subject
// stays, because clients recognize a key-value bucket by it.
func settingsOfCopy(name string) jsapi.Fields {
	return jsapi.Fields{
		"name": name, "subjects": []string{streamio.UnusedSubject(name)}, "subject_transform": nil,
		"mirror": nil, "mirror_direct": false, "sources": nil, "republish": nil, "allow_msg_schedules": false,
		"retention": "limits", "max_age": 0, "allow_msg_ttl": false, "subject_delete_marker_ttl": 0,
		"max_msgs": -1, "max_bytes": -1, "max_msg_size": -1, "max_consumers": -1, "first_seq": 0,
	}
}

// renameSubject returns a message as it is in the copy of a bucket or object store. Clients derive the subjects from its name.
func (r *StreamReport) renameSubject(e streamio.Message) streamio.Message {
	for streamPrefix, subjectPrefix := range map[string]string{"KV_": "$KV.", "OBJ_": "$O."} {
		bucket, staysBucket := strings.CutPrefix(r.As, streamPrefix)
		if !staysBucket || !strings.HasPrefix(r.Stream, streamPrefix) {
			continue
		}
		if rest, isOfBucket := strings.CutPrefix(e.Subject, subjectPrefix); isOfBucket {
			if _, key, hasKey := strings.Cut(rest, "."); hasKey {
				e.Subject = subjectPrefix + bucket + "." + key
			}
		}
	}
	return e
}

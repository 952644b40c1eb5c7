package streamcopy

import (
	"fmt"
	"testing"
	"time"

	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/natsd/snapshot"
)

// The old stream has the messages 1 to 10, which are an hour old. A setting excuses only what it can have removed.
func TestWhatExplainsLackingMessages(t *testing.T) {
	for name, c := range map[string]struct {
		config                            string
		messages, first, last, deliveries uint64
		want                              string
	}{
		"unchanged":             {"", 10, 1, 10, 0, "0 "},
		"one deleted":           {"", 9, 1, 10, 0, "1 "},
		"purged, and refilled":  {"", 20, 11, 30, 0, "10 "},
		"purged within max_age": {`,"max_age":86400000000000`, 0, 11, 10, 0, "10 "},
		"expired":               {`,"max_age":3600000000000`, 8, 3, 10, 0, "2 their age"},
		"full":                  {`,"max_msgs":10`, 10, 3, 12, 0, "2 max_msgs"},
		"far from full":         {`,"max_msgs":100,"max_bytes":9000`, 10, 3, 12, 0, "2 "},
		"full of bytes":         {`,"max_bytes":510`, 10, 3, 12, 0, "2 max_bytes"},
		"replaced":              {`,"max_msgs_per_subject":1`, 10, 3, 12, 0, "2 newer messages of the same subjects"},
		"a purged bucket":       {`,"max_msgs_per_subject":1,"allow_rollup_hdrs":true`, 0, 11, 10, 0, "10 "},
		"consumed":              {`,"retention":"workqueue"`, 8, 3, 10, 2, "2 its consumers"},
		"consumed, then purged": {`,"retention":"workqueue"`, 0, 11, 10, 2, "10 "},
	} {
		s := missingMessages{old: testStream(t, oldCreated, c.config), unibus: testStream(t, copyCreated, c.config)}
		s.unibus.Now = copyCreated
		s.unibus.State = jsapi.StreamState{Messages: c.messages, Bytes: 500, FirstSeq: c.first, LastSeq: c.last}
		s.unibus.consumers[0].Delivered.Consumer += c.deliveries
		if c.first > 1 {
			s.lastBeforeCopyStart = &snapshot.Message{Nanos: copyCreated.Add(-time.Hour).UnixNano()}
		}
		if got := fmt.Sprint(s.minCount(), " ", s.likelyCause()); got != c.want || s.isCopyComplete() != (name == "unchanged") {
			t.Errorf("%s: %q, want %q", name, got, c.want)
		}
	}
}

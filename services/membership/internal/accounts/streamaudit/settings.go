package streamaudit

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

// This file compares a stream's settings with those that a request asks for.

// defaultDuplicateWindow is what nats-server uses unless the stream's max_age is shorter.
const defaultDuplicateWindow = 2 * time.Minute

// settings is a stream's configuration, as JSON values by name. Equivalent configurations have equal settings, whichever
// defaults a client has left out.
type settings map[string]json.RawMessage

// parseSettings reads the JSON of a stream's configuration, from a request or from a server.
func parseSettings(text []byte) (settings, error) {
	var config jetstream.StreamConfig
	if err := json.Unmarshal(text, &config); err != nil {
		return nil, err
	}
	applyImpliedSettings(&config)
	clearDefaults(&config)

	canonical, err := json.Marshal(config)
	if err != nil {
		return nil, err
	}
	var s settings
	err = json.Unmarshal(canonical, &s)
	return s, err
}

// applyImpliedSettings makes the changes that nats-server makes to a requested configuration (stream.go, checkStreamCfg
// and configUpdateCheck).
func applyImpliedSettings(c *jetstream.StreamConfig) {
	c.Replicas = cmp.Or(c.Replicas, 1)
	if len(c.Subjects) == 0 && c.Mirror == nil && len(c.Sources) == 0 {
		c.Subjects = []string{c.Name}
	}
	if c.SubjectDeleteMarkerTTL > 0 {
		c.AllowMsgTTL = true
	}
	needsRollups := c.SubjectDeleteMarkerTTL > 0 || c.AllowMsgSchedules
	if needsRollups && !c.AllowRollup {
		c.AllowRollup, c.DenyPurge = true, false
	}
	if c.Sealed {
		c.MaxAge, c.Discard = 0, jetstream.DiscardNew
		c.DenyDelete, c.DenyPurge = true, true
		c.AllowRollup = false
	}

	if c.RePublish == nil {
		return
	}
	c.RePublish.Source = cmp.Or(c.RePublish.Source, ">")
	if transform := c.SubjectTransform; transform != nil && c.RePublish.Source == ">" && c.RePublish.Destination == ">" {
		c.RePublish.Source, c.RePublish.Destination = transform.Destination, transform.Destination
	}
}

// clearDefaults gives each default one form, and removes what the server decides.
func clearDefaults(c *jetstream.StreamConfig) {
	for _, limit := range []*int64{&c.MaxMsgs, &c.MaxBytes, &c.MaxMsgsPerSubject} {
		*limit = max(*limit, 0)
	}
	c.MaxConsumers, c.MaxMsgSize = max(c.MaxConsumers, 0), max(c.MaxMsgSize, 0)
	if c.Duplicates == min(defaultDuplicateWindow, cmp.Or(c.MaxAge, defaultDuplicateWindow)) {
		c.Duplicates = 0
	}
	if c.Placement != nil && c.Placement.Cluster == "" && len(c.Placement.Tags) == 0 {
		c.Placement = nil
	}

	c.MirrorDirect = false // it follows the origin
	maps.DeleteFunc(c.Metadata, func(key, _ string) bool { return strings.HasPrefix(key, "_nats.") })
	slices.Sort(c.Subjects)
}

// changesTo describes how wanted differs from s, as in "max_msgs unlimited to 1; subjects". It returns "" if they are
// equal. Texts and lists only get their name, because subjects and metadata can be private.
func (s settings) changesTo(wanted settings) string {
	names := maps.Clone(s)
	maps.Copy(names, wanted)

	// The audit log cuts a long detail, so the limits, which can delete messages, come first.
	var limits, others []string
	for _, name := range slices.Sorted(maps.Keys(names)) {
		if bytes.Equal(s[name], wanted[name]) {
			continue
		}
		change := name
		if before, after := formatSetting(name, s[name]), formatSetting(name, wanted[name]); before != "" && after != "" {
			change = fmt.Sprintf("%s %s to %s", name, before, after)
		}
		if strings.HasPrefix(name, "max_") {
			limits = append(limits, change)
		} else {
			others = append(others, change)
		}
	}
	return strings.Join(slices.Concat(limits, others), "; ")
}

// formatSetting returns a number, switch or keyword for display, and "" for any other value. value is nil for a default
// that the JSON omits.
func formatSetting(name string, value json.RawMessage) string {
	var number int64
	isNumber := json.Unmarshal(value, &number) == nil
	isDuration := name == "max_age" || name == "duplicate_window" || name == "subject_delete_marker_ttl"
	switch text := string(value); {
	case strings.HasPrefix(name, "max_") && number == 0:
		return "unlimited"
	case value == nil:
		return "default"
	case isDuration:
		return time.Duration(number).String()
	case isNumber, text == "true", text == "false":
		return text
	case slices.Contains([]string{"retention", "discard", "storage", "compression", "persist_mode"}, name):
		return strings.Trim(text, `"`)
	}
	return ""
}

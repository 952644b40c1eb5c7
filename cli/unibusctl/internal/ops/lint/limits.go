package lint

import (
	"cmp"
	"fmt"
	"time"

	"unibus.internal/cli/unibusctl/internal/diag"
)

// This file compares the server's limits with what unibus itself needs.

// minimum is the lowest value of a nats-server limit with which unibus works.
type minimum struct {
	name     string
	value    float64
	text     string // value, as an operator would write it
	severity diag.Severity
	effect   string // of a lower value
}

func minimums() []minimum {
	return []minimum{
		// A chunk of a file has 128 KiB, a room's list of members up to 256 KiB, and its list of files up to 512 KiB.
		{"max_payload", 512 << 10, "512KB", diag.Critical, "the files and keys of rooms could not be stored"},
		// The services ask for up to 8 MiB in one response when they read the lists of files.
		{"max_pending", 8 << 20, "8MB", diag.Critical, "the server would disconnect the services as slow consumers"},
		// The services of all three nodes may connect to one server.
		{"max_connections", 50, "50", diag.Critical, "the services and the operator could be locked out"},
		{"max_subscriptions", 1000, "1000", diag.Critical, "the services need one for each durable room, besides their own"},
		// A topic has up to 16 tokens. A subscription has three more before it, and may end in a wildcard.
		{"max_sub_tokens", 20, "20", diag.Critical, "subscriptions to rooms would be refused"},
		{"max_control_line", 4 << 10, "4KB", diag.Warning, "logins with a long token and messages with a long subject may be refused"},
		{"max_connect_line", 4 << 10, "4KB", diag.Warning, "logins with a long token may be refused"},
	}
}

const (
	// maxPayloadInBackups is the size of the largest message that a backup can hold.
	maxPayloadInBackups = 64 << 20

	// maxSafeControlLine is the longest control line whose subject fits the 16 bits in which a stream stores its length.
	maxSafeControlLine = 64 << 10

	// natsStopTimeout is the TimeoutStopSec of unibus-nats.service.
	natsStopTimeout = 60 * time.Second
	// maxLameDuckDuration leaves the server time to hand over its leaders and close its store.
	maxLameDuckDuration = natsStopTimeout - 10*time.Second
)

// checkLimits reports limits that are too low or too high for unibus's own services, data and systemd unit.
func (l *linter) checkLimits() {
	for _, m := range minimums() {
		v := l.setting(m.name)
		value, isNumber := v.number()
		if isNumber && value < m.value && !isUnrestricted(m.name, value) {
			l.addFinding(m.severity, v.pos, fmt.Sprintf("%s: %s is below %s: %s", m.name, v.text, m.text, m.effect),
				fmt.Sprintf("remove it, or write at least %s: %s", m.name, m.text))
		}
	}

	if v := l.setting("max_payload"); l.maxPayload() > maxPayloadInBackups {
		l.addCritical(v.pos, "max_payload: "+v.text+" is above 64MB: a stream with a larger message could not be backed up",
			"write at most max_payload: 64MB")
	}

	controlLine := l.setting("max_control_line")
	if size, _ := controlLine.number(); size > maxSafeControlLine {
		l.addFinding(diag.Warning, controlLine.pos,
			"max_control_line: "+controlLine.text+" is above 64KB: a stream would acknowledge a message with a longer subject, and store it corrupted",
			"remove it, or write at most max_control_line: 64KB")
	}

	// nats-server -t reports a duration that can't be parsed.
	v := l.setting("lame_duck_duration")
	if duration, _ := time.ParseDuration(v.string()); duration > maxLameDuckDuration {
		l.addCritical(v.pos,
			fmt.Sprintf("lame_duck_duration: %s is too long: systemd kills a stopping server after %.0f seconds, before it has closed its store",
				v.text, natsStopTimeout.Seconds()),
			fmt.Sprintf("remove it, or write at most lame_duck_duration: %q", maxLameDuckDuration))
	}
}

// isUnrestricted reports whether nats-server takes this value of a limit to mean its default, or no limit.
func isUnrestricted(name string, value float64) bool {
	switch name {
	case "max_connections": // 0 and -1 refuse every connection
		return false
	case "max_subscriptions":
		return value <= 0
	}
	return value == 0
}

// maxPayload returns the size in bytes of the largest message that the server would accept.
func (l *linter) maxPayload() int {
	size, _ := l.setting("max_payload").number()
	return cmp.Or(int(size), defaultMaxPayload)
}

// MaxPayload returns the max_payload of the configuration in a node's directory, or 0 if that can't be read.
func MaxPayload(dir string) int {
	l := &linter{dir: dir}
	if !l.loadConfig() {
		return 0
	}
	return l.maxPayload()
}

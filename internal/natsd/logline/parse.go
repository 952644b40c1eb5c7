// Package logline parses the lines in which nats-server reports client problems, such as permission violations and slow
// consumers. The server reports most of these only in its log.
package logline

import (
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"unibus.internal/bus"
)

// Kind says what a server has logged.
type Kind string

// The kinds of entries.
const (
	Publish      Kind = "publish_violation"
	Subscribe    Kind = "subscribe_violation"
	Reply        Kind = "reply_violation" // a message named a reply subject that is reserved
	SlowConsumer Kind = "slow_consumer"

	SubscriptionLimit Kind = "subscription_limit"
	TLSFailure        Kind = "tls_failure"     // before the login, so it has no user; its Address has no port
	StreamOverload    Kind = "stream_overload" // a stream has dropped messages; it has no user, and Count counts lines, not messages
)

// Entry sums up the log lines about one user with the same kind and subject. Subject, Queue, Stream and Client are chosen
// by the client, and cannot be trusted.
type Entry struct {
	Kind    Kind           `json:"kind" doc:"One of publish_violation, subscribe_violation, reply_violation, slow_consumer, subscription_limit, tls_failure and stream_overload."`
	NKey    string         `json:"nkey"`
	Handle  bus.Handle     `json:"handle,omitempty" doc:"The user. TLS failures and stream overloads have none."`
	Account bus.AppAccount `json:"app_account,omitempty"`
	// NATSAccount is the server's name of the account: BUS for the rooms, and WAIT for the clients of suspended users.
	NATSAccount string `json:"nats_account" doc:"The account's name in nats-server: BUS for the rooms, and WAIT for the clients of suspended users."`
	Subject     string `json:"subject,omitempty"`
	Queue       string `json:"queue,omitempty"`
	Stream      string `json:"stream,omitempty"`
	InboxPrefix string `json:"missing_inbox_prefix,omitempty" doc:"The inbox prefix that the client must set. Only present if it was denied an inbox other than its user's private one."`

	Count int       `json:"count" doc:"How often the error was logged between the times first and last."`
	First time.Time `json:"first"`
	Last  time.Time `json:"last"`

	// The following fields are from the last of these lines.
	Node    string `json:"node" doc:"The node of the latest occurrence, which address and client also describe."`
	Address string `json:"address"`
	Client  string `json:"client,omitempty"`

	CID string `json:"-"` // the server's ID for the connection
}

var (
	// linePattern reads a line from its end (nats-server client.go, format). The client's name comes first, and the server uses it as
	// a format string, so it can look like anything. The text after the last user is written by the server; the client controls only
	// parts of it that have no spaces.
	linePattern = regexp.MustCompile(`^(.*) - "([\w$-]+)/(?:[^"/ ]+/)?(?:user|nkey):(U[A-Z2-7]{55})" - ` +
		`(Publish Violation - |Subscription Violation - |Slow Consumer Detected: |maximum subscriptions exceeded)(.*)$`)
	// tlsPattern allows no quote before its words, because a client that has logged in could have them in its name. It skips
	// connections that merely end, as those of health checks do.
	tlsPattern = regexp.MustCompile(`^[^"]*\[ERR\] (\S+):\d+ - cid:\d+ - TLS handshake error: (?:remote|local) error: `)
	// clientPattern starts at the first log level, because later ones can be a client's text.
	clientPattern  = regexp.MustCompile(`^(?:[^\[]|\[\d+\])*\[[A-Z]{3}\] (\S+) - cid:(\d+)(?: - (.*))?$`)
	subjectPattern = regexp.MustCompile(`^(Subject|Reply) (\S+?)(?:, Queue: (\S+?))?(?:, SID \S*)?(?:%!\(EXTRA.*)?$`)
	// overloadPattern allows no quote before its words, like tlsPattern.
	overloadPattern = regexp.MustCompile(`^[^"]*\[WRN\] Dropping messages due to excessive stream ingest rate on '([\w$-]+)' > '([^ ]+)': `)
)

// lineMarkers has a substring for each kind of line that Parse recognizes. The function violations in node.sh
// selects lines by the same substrings.
var lineMarkers = []string{" Violation - ", "Slow Consumer Detected", "maximum subscriptions exceeded", "TLS handshake error", "stream ingest rate"}

// Parse parses one line of nats-server's log. It returns false if the line isn't about a client problem. The
// entry's node and times are left unset. Three forms of line are recognized, as shown below.
func Parse(line string) (Entry, bool) {
	hasMarker := func(marker string) bool { return strings.Contains(line, marker) }
	if !slices.ContainsFunc(lineMarkers, hasMarker) { // skip most lines without running a regexp
		return Entry{}, false
	}

	// [ERR] <1: host>:4711 - cid:9 - TLS handshake error: ...
	if match := tlsPattern.FindStringSubmatch(line); match != nil {
		return Entry{Kind: TLSFailure, Address: match[1], Count: 1}, true
	}

	// [WRN] Dropping messages due to excessive stream ingest rate on '<1: account>' > '<2: stream>': ...
	if match := overloadPattern.FindStringSubmatch(line); match != nil {
		e := Entry{Kind: StreamOverload, NATSAccount: match[1], Stream: match[2], Count: 1}
		if account, isApp := bus.AppAccountOf(e.NATSAccount); isApp {
			e.Account = account
		}
		return e, true
	}

	// <1: client> - "<2: account>/user:<3: nkey>" - <4: kind of problem><5: details>
	match := linePattern.FindStringSubmatch(line)
	if match == nil {
		return Entry{}, false
	}
	e := Entry{Kind: SlowConsumer, NATSAccount: match[2], NKey: match[3], Count: 1}
	if account, isApp := bus.AppAccountOf(e.NATSAccount); isApp {
		e.Account = account
	}

	// The client is described as: [ERR] <1: address> - cid:<2: connection ID> - <3: quoted name>
	if client := clientPattern.FindStringSubmatch(match[1]); client != nil {
		e.Address = client[1]
		e.CID = client[2]
		e.Client = bus.RedactSecrets(unquote(client[3]))
	}

	switch {
	case strings.HasPrefix(match[4], "Slow"): // "Slow Consumer Detected", the kind that e already has
		return e, true
	case strings.HasPrefix(match[4], "maximum"): // "maximum subscriptions exceeded"
		e.Kind = SubscriptionLimit
		return e, true
	case strings.HasPrefix(match[4], "Subscription"): // "Subscription Violation"
		e.Kind = Subscribe
	case strings.HasPrefix(match[5], "Reply"): // "Publish Violation", with details such as: Reply "$JS.ACK.x"
		e.Kind = Reply
	default: // "Publish Violation", with details such as: Subject "orders.new"
		e.Kind = Publish
	}

	// The details of a violation are: <1: Subject or Reply> <2: quoted subject>, Queue: <3: quoted queue group>. The
	// queue group is optional. If the format is unexpected, keep the whole text.
	e.Subject = match[5]
	if subject := subjectPattern.FindStringSubmatch(match[5]); subject != nil {
		e.Subject = unquote(subject[2])
		e.Queue = unquote(subject[3])
	}
	return e, true
}

// unquote reverses Go's %q. If s isn't validly quoted, as when a percent sign in a client's name has garbled it, s is
// returned unchanged.
func unquote(s string) string {
	if text, err := strconv.Unquote(s); err == nil {
		return text
	}
	return s
}

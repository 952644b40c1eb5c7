package alerts

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"net/url"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/internal/hook"
)

// Status says whether an open alert needs a response.
type Status string

// The statuses of an open alert.
const (
	Firing       Status = "firing"
	Acknowledged Status = "acknowledged"
	Snoozed      Status = "snoozed"
)

const (
	idLength     = 10   // hex digits of an ID
	maxTextBytes = 2000 // limit of the name and description that are taken from a person's message
)

// Alert is a reported problem that needs attention.
type Alert struct {
	Seq      uint64 // sequence number of the first report, whose text the alert shows; one message can report several alerts
	At       time.Time
	LastSeen time.Time // time of the latest report
	Text     string
	hook.About

	AckedBy      string    // who acknowledged it; empty: unacknowledged
	AckedUntil   time.Time // the earliest end of that acknowledgement: see DueAt
	SnoozedBy    string    // empty: not snoozed
	SnoozedUntil time.Time

	Room        bus.RoomID // set for an access request: the requested room, whose owners are paged
	AutoGranted bool       // the access request was granted without approval, and needs no action

	fullID             string // the hook's key followed by hook.Alert.ID; empty for a one-off alert, which no message will resolve
	shortID            string
	source             source
	topic              string    // topic of the first report
	sendsReminders     bool      // its source reports the alert again from time to time while it fires
	isLegacy           bool      // its latest report was stored before level 8
	reminder           *reminder // the latest report after the first
	ackedAt            time.Time
	remindedAfterAckAt time.Time // time of the first report after the acknowledgement
	reopenedAt         time.Time // when its last acknowledgement or snooze ended
	ended              bool      // marked for State.dropEnded
}

// source is the hook that has reported an alert. Its name is empty for any other sender.
type source struct {
	hook      bus.HookName
	createdAt time.Time
}

// isReplacedBy reports whether other is a later hook with the same name. Letting the later hook take over is safe: a name is
// free only after its hook was revoked, and whoever may create a hook could also have renewed the old one's secret.
func (s source) isReplacedBy(other source) bool {
	return s.hook != "" && s.hook == other.hook && s.createdAt.Before(other.createdAt)
}

type reminder struct {
	seq    uint64
	report hook.Alert
}

// Reported returns the firing and the resolved alerts in report, which came from message m. It builds each alert as if
// m were its first report.
func Reported(m client.Message, report hook.Report) (firing, resolved []Alert) {
	for n, reported := range report.Alerts {
		if reported.Firing {
			firing = append(firing, newAlert(m, report, n))
		} else {
			resolved = append(resolved, newAlert(m, report, n))
		}
	}
	return firing, resolved
}

// SearchText returns the names, descriptions, links and labels of the alerts in m, for searching. A webhook message's
// own text leaves much of that out.
func SearchText(m client.Message) string {
	if m.Header.Get(hook.AlertsHeader) == "" && m.Header.Get(bus.OriginalHeader) == "" {
		return "" // the message has no details beyond its text
	}

	var parts []string
	for _, a := range ReadReport(m, true /* fromHook */).Alerts {
		parts = append(parts, a.Name, a.Summary, a.Description, a.Severity)
		parts = append(parts, a.Links...)
		for name, value := range a.Labels {
			parts = append(parts, name+"="+value)
		}
	}
	return strings.Join(parts, "\n")
}

// newAlert builds an Alert from entry n of the report in message m.
func newAlert(m client.Message, report hook.Report, n int) Alert {
	reported := report.Alerts[n]
	a := Alert{
		Seq: m.Seq, At: m.Time, LastSeen: m.Time, Text: reported.Says, About: reported.About, sendsReminders: report.Reminds,
		shortID: shortHash(fmt.Sprintf("%s %d %d", m.Room, m.Seq, n)), topic: m.Topic,
	}

	// If the source identifies the alert, derive the ID from that instead of the message, so that later reports get the
	// same ID.
	if reported.ID != "" {
		a.fullID = m.Sender.Hex() + " " + reported.ID
		a.isLegacy = isLegacy(m) // stored by an older release
		a.shortID = shortHash(a.fullID)
	}
	return a
}

// isLegacy reports whether a webhook's alert message was stored before storage level 8. Older builds dropped an alert after
// MaxAge, so their rooms contain many alerts that nobody had a reason to resolve.
func isLegacy(m client.Message) bool { return m.Header.Get(hook.AlertsHeader) == "" }

// newSingleEvent converts a message published under the topic "alert" to a firing alert, named after the text's first line.
func newSingleEvent(text, severity string) hook.Alert {
	line, rest, _ := strings.Cut(strings.TrimSpace(text), "\n")
	line = bus.Truncate(strings.TrimSpace(line), maxTextBytes)
	rest = strings.Join(strings.Fields(bus.Truncate(rest, maxTextBytes)), " ")
	return hook.Alert{Says: line, Firing: true, Name: line, Description: rest, Severity: severity}
}

// shortHash returns the first idLength hex digits of id's SHA-256 hash.
func shortHash(id string) string {
	sum := sha256.Sum256([]byte(id))
	return hex.EncodeToString(sum[:idLength/2])
}

// ID returns the alert's identifier within its room. All readers compute the same ID, and an alert that fires again keeps it.
func (a Alert) ID() string { return a.shortID }

// GroupID returns an identifier shared by all alerts with the same name and severity.
func (a Alert) GroupID() string { return shortHash("group " + a.Level().String() + " " + a.Name) }

// IsSingleEvent reports whether the alert is a message that its sender will neither repeat nor resolve.
func (a Alert) IsSingleEvent() bool { return a.fullID == "" }

// isRestartedBy reports whether report, a firing report with a's ID, describes a new outage rather than the ongoing one.
// Alertmanager never reports the end of a silenced alert, so a later start time is the only sign.
func (a *Alert) isRestartedBy(report hook.Alert) bool {
	// Compare whole seconds, because messages from before storage format level 8 have no finer precision.
	return report.Restarts || (!a.Since.IsZero() && report.Since.Unix() > a.Since.Unix())
}

// isNewerThan reports whether the open alert a is about a later outage than the "resolved" notification, which then
// must not close it. For example, a service is down from 10:00 to 10:05, and again from 10:06. The slower of two
// redundant senders may report the end of the first outage after the second has opened a.
//
// Since and Until are an outage's start and end according to the sender. a.At is when the bus stored a's first message.
func (a *Alert) isNewerThan(resolved hook.Alert) bool {
	// Rule out made-up start times. If Alertmanager isn't given a start, it copies the end time. While the alert fires,
	// that end is in the future, so a seems to start after it was stored. Once it is resolved, its start equals its
	// end. Such times can't be compared.
	if a.Since.After(a.At) && resolved.Since.Equal(resolved.Until) {
		return false
	}

	// a is newer if the resolved outage began before a did, and was over when a began.
	hasTimes := !resolved.Since.IsZero() && !resolved.Until.IsZero()
	return hasTimes && resolved.Since.Unix() < a.Since.Unix() && resolved.Until.Unix() <= a.Since.Unix()
}

func (a *Alert) isUnacked() bool { return a.AckedBy == "" && a.SnoozedBy == "" && !a.AutoGranted }

// clearAckAndSnooze ends the alert's acknowledgement or snooze, and records when that happened.
func (a *Alert) clearAckAndSnooze(at time.Time) {
	a.AckedBy = ""
	a.AckedUntil = time.Time{}
	a.ackedAt = time.Time{}
	a.remindedAfterAckAt = time.Time{}
	a.SnoozedBy = ""
	a.SnoozedUntil = time.Time{}
	a.reopenedAt = at
}

// DueAt returns the time from which the alert needs a response, unless a message changes that. It is in the future for an
// acknowledged or snoozed alert, and zero if the alert will need none.
func (a Alert) DueAt() time.Time {
	switch {
	case a.AutoGranted, a.AckedBy != "" && a.IsSingleEvent(): // an access request that needs no approval, or an acknowledged one-off alert
		return time.Time{}
	case a.SnoozedBy != "":
		return a.SnoozedUntil
	case a.AckedBy == "": // neither acknowledged nor snoozed, so it is already due
		return later(a.At, a.reopenedAt)
	case !a.sendsReminders: // the source sends no reminders, so the acknowledgement ends on time
		return a.AckedUntil
	case a.remindedAfterAckAt.IsZero():
		// No reminder has arrived since the acknowledgement, so the alert was probably silenced at its source.
		return later(a.AckedUntil, a.ackedAt.Add(MaxAge))
	}

	// The acknowledgement lasts at least until a reminder has shown that the alert still fires.
	return later(a.AckedUntil, a.remindedAfterAckAt)
}

// Status returns whether the alert is firing, acknowledged or snoozed at time now. An alert that will never need a
// response counts as acknowledged.
func (a Alert) Status(now time.Time) Status {
	// DueAt is when the alert next needs a response, or zero if it never will.
	switch due := a.DueAt(); {
	case due.IsZero(), a.AckedBy != "" && now.Before(due):
		return Acknowledged
	case a.SnoozedBy != "" && now.Before(due):
		return Snoozed
	}
	return Firing
}

// nextEvent returns the time and kind of the alert's next timed change, such as the end of a snooze. at is zero if there is
// none.
func (a *Alert) nextEvent() (at time.Time, kind EventKind) {
	switch {
	case a.SnoozedBy != "":
		at = a.SnoozedUntil
		kind = SnoozeEnded
	case a.AckedBy != "" && a.IsSingleEvent(): // a one-off alert, which no message will resolve, closes when its acknowledgement ends
		at = a.AckedUntil
		kind = Closed
	case a.AckedBy != "":
		at = a.DueAt()
		kind = AckExpired
	}

	// An alert stored before storage format level 8 is closed MaxAge after its last report, if nothing else is due
	// earlier.
	if closeAt := a.LastSeen.Add(MaxAge); a.isLegacy && (at.IsZero() || !at.Before(closeAt)) {
		return closeAt, Closed
	}
	return at, kind
}

func later(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}

// Where describes which host or pod the alert is about, as space-separated NAME=VALUE labels. The result is empty if
// the alert has no such labels.
func (a Alert) Where() string {
	// A one-off alert has no labels, but a topic such as alert.db1 may identify the host.
	if a.IsSingleEvent() && len(a.Labels) == 0 && strings.HasPrefix(a.topic, topicAlert+".") {
		return "topic=" + a.topic
	}

	firstLabel := func(names ...string) string {
		for _, name := range names {
			if value := a.Labels[name]; value != "" {
				return name + "=" + value
			}
		}
		return ""
	}
	// Prefer the workload, then the pod, then the host. In Kubernetes, the instance label is the address of an
	// exporter, and for alerts about a workload the pod label refers to the exporter too.
	location := cmp.Or(
		firstLabel("deployment", "statefulset", "daemonset", "job_name", "cronjob", "persistentvolumeclaim"),
		firstLabel("pod", "k8s.pod.name", "k8s_pod_name", "pod_name", "kubernetes_pod_name"),
		firstLabel("host", "hostname", "host.name", "nodename", "node", "instance", "target", "service", "hook", "job"))

	var parts []string
	for _, part := range []string{
		location, firstLabel("namespace", "k8s.namespace.name", "k8s_namespace_name", "kubernetes_namespace"),
		firstLabel("mountpoint", "device"), firstLabel("cluster"),
	} {
		if part != "" {
			parts = append(parts, part)
		}
	}
	return strings.Join(parts, " ")
}

// Link returns the first of the alert's links that a browser can open: its runbook, dashboard or source. It may be empty.
func (a Alert) Link() string {
	for _, link := range a.Links {
		if IsWebLink(link) {
			return link
		}
	}
	return ""
}

// IsWebLink reports whether link is an absolute http or https URL without a login, which could disguise its host.
func IsWebLink(link string) bool {
	u, err := url.Parse(link)
	if err != nil || strings.Contains(link, " ") {
		return false
	}
	isWeb := u.Scheme == "http" || u.Scheme == "https"
	return isWeb && u.Host != "" && u.User == nil
}

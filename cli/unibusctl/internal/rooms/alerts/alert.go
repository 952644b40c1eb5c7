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
	"unibus.internal/bus/hook"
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

	id         string // the hook's key followed by hook.Alert.ID; empty: a single event, which no message will resolve
	shortID    string
	source     source
	topic      string    // topic of the first report
	reminds    bool      // see hook.Report.Reminds
	isLegacy   bool      // its latest report was stored before level 8
	reminder   *reminder // the latest report after the first
	ackedAt    time.Time
	repeatedAt time.Time // time of the first report after the acknowledgement
	reopenedAt time.Time // when its last acknowledgement or snooze ended
	ended      bool      // marked for State.dropEnded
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

// Reported returns the firing and the resolved alerts in report r of message m. It builds each alert as if m were its first
// report.
func Reported(m client.Message, r hook.Report) (firing, resolved []Alert) {
	for n, one := range r.Alerts {
		if one.Firing {
			firing = append(firing, newAlert(m, r, n))
		} else {
			resolved = append(resolved, newAlert(m, r, n))
		}
	}
	return firing, resolved
}

// SearchText returns what the alerts in m say about themselves, such as their descriptions and labels. A webhook's text leaves
// much of that out.
func SearchText(m client.Message) string {
	if m.Header.Get(hook.AlertsHeader) == "" && m.Header.Get(bus.OriginalHeader) == "" {
		return "" // the text is all there is
	}
	var parts []string
	for _, a := range ReadReport(m, true).Alerts {
		parts = append(parts, a.Name, a.Summary, a.Description, a.Severity)
		parts = append(parts, a.Links...)
		for name, value := range a.Labels {
			parts = append(parts, name+"="+value)
		}
	}
	return strings.Join(parts, "\n")
}

// newAlert returns alert number n of the report in message m.
func newAlert(m client.Message, r hook.Report, n int) Alert {
	one := r.Alerts[n]
	a := Alert{
		Seq: m.Seq, At: m.Time, LastSeen: m.Time, Text: one.Says, About: one.About, reminds: r.Reminds,
		shortID: shorten(fmt.Sprintf("%s %d %d", m.Room, m.Seq, n)), topic: m.Topic,
	}
	if one.ID != "" {
		a.id = m.Sender.Hex() + " " + one.ID
		a.isLegacy = isLegacy(m)
		a.shortID = shorten(a.id)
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
	return hook.Alert{Says: line, Firing: true, About: hook.About{Name: line, Description: rest, Severity: severity}}
}

func shorten(id string) string {
	sum := sha256.Sum256([]byte(id))
	return hex.EncodeToString(sum[:idLength/2])
}

// ID returns the alert's identifier within its room. All readers compute the same ID, and an alert that fires again keeps it.
func (a Alert) ID() string { return a.shortID }

// GroupID returns an identifier shared by all alerts with the same name and severity.
func (a Alert) GroupID() string { return shorten("group " + a.Level().String() + " " + a.Name) }

// IsSingleEvent reports whether the alert is a message that its sender will neither repeat nor resolve.
func (a Alert) IsSingleEvent() bool { return a.id == "" }

// isRestartedBy reports whether report, a firing report with a's ID, describes a new outage rather than the ongoing one.
// Alertmanager never reports the end of a silenced alert, so a later start time is the only sign.
func (a *Alert) isRestartedBy(report hook.Alert) bool {
	// Whole seconds, because the text of messages from before level 8 has no more.
	return report.Restarts || (!a.Since.IsZero() && report.Since.Unix() > a.Since.Unix())
}

// isNewerThan reports whether a began after the outage that report resolves. Such a stale report can come from the slower of
// two redundant senders.
func (a *Alert) isNewerThan(report hook.Alert) bool {
	// If a client gives no start time, Alertmanager uses the end time as the start. That time is in the future while the alert
	// fires, and is the present when it is resolved.
	if a.Since.After(a.At) && report.Since.Equal(report.Until) {
		return false
	}
	hasTimes := !report.Since.IsZero() && !report.Until.IsZero()
	return hasTimes && report.Since.Unix() < a.Since.Unix() && report.Until.Unix() <= a.Since.Unix()
}

func (a *Alert) isUnacked() bool { return a.AckedBy == "" && a.SnoozedBy == "" && !a.AutoGranted }

// reopen ends the alert's acknowledgement or snooze.
func (a *Alert) reopen(at time.Time) {
	a.AckedBy = ""
	a.AckedUntil = time.Time{}
	a.ackedAt = time.Time{}
	a.repeatedAt = time.Time{}
	a.SnoozedBy = ""
	a.SnoozedUntil = time.Time{}
	a.reopenedAt = at
}

// DueAt returns the time from which the alert needs a response, unless a message changes that. It is in the future for an
// acknowledged or snoozed alert, and zero if the alert will need none.
func (a Alert) DueAt() time.Time {
	switch {
	case a.AutoGranted, a.AckedBy != "" && a.IsSingleEvent():
		return time.Time{}
	case a.SnoozedBy != "":
		return a.SnoozedUntil
	case a.AckedBy == "":
		return later(a.At, a.reopenedAt)
	case !a.reminds:
		return a.AckedUntil
	case a.repeatedAt.IsZero(): // probably silenced: there is no sign that it keeps firing
		return later(a.AckedUntil, a.ackedAt.Add(MaxAge))
	}
	return later(a.AckedUntil, a.repeatedAt)
}

// Status returns the alert's status at a time.
func (a Alert) Status(now time.Time) Status {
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
	case a.AckedBy != "" && a.IsSingleEvent():
		at = a.AckedUntil
		kind = Closed
	case a.AckedBy != "":
		at = a.DueAt()
		kind = AckExpired
	}
	if end := a.LastSeen.Add(MaxAge); a.isLegacy && (at.IsZero() || !at.Before(end)) {
		return end, Closed
	}
	return at, kind
}

func later(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}

// Where returns the labels that say which host or pod the alert is about, as NAME=VALUE. It is empty if there are none.
// A single event has no labels, but a topic such as alert.db1 may say it.
func (a Alert) Where() string {
	if a.IsSingleEvent() && len(a.Labels) == 0 && strings.HasPrefix(a.topic, topicAlert+".") {
		return "topic=" + a.topic
	}
	find := func(names ...string) string {
		for _, name := range names {
			if value := a.Labels[name]; value != "" {
				return name + "=" + value
			}
		}
		return ""
	}
	// In Kubernetes, instance is the address of an exporter, and so is pod for alerts about a workload.
	place := cmp.Or(
		find("deployment", "statefulset", "daemonset", "job_name", "cronjob", "persistentvolumeclaim"),
		find("pod", "k8s.pod.name", "k8s_pod_name", "pod_name", "kubernetes_pod_name"),
		find("host", "hostname", "host.name", "nodename", "node", "instance", "target", "service", "hook", "job"))
	var all []string
	for _, one := range []string{
		place, find("namespace", "k8s.namespace.name", "k8s_namespace_name", "kubernetes_namespace"),
		find("mountpoint", "device"), find("cluster"),
	} {
		if one != "" {
			all = append(all, one)
		}
	}
	return strings.Join(all, " ")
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

package node

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/health/condition"
	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/services/membership/internal/guard/clockguard"
	"unibus.internal/services/membership/internal/node/reporting"
)

const (
	// expiringStreamsInterval is how often a node lists the streams in which messages expire.
	expiringStreamsInterval = 30 * time.Second
	// maxExpiryDelay is how far in the future a stream's first message may be dated without causing a warning.
	maxExpiryDelay = time.Minute
	// maxNamedStreams limits the names in one warning. The log has all of them.
	maxNamedStreams = 8
	// unreachedGracePeriod is how long the clock guard may fail to reach a running node before that causes a warning.
	unreachedGracePeriod = 3 * time.Minute
)

// ClockFault returns the fault if the clock guard is keeping this node's server stopped because of a wrong clock, and
// otherwise the zero value.
func (n *Node) ClockFault() bus.NodeFault {
	skew := n.cfg.Clock.Hold()
	if skew == nil {
		return bus.NodeFault{}
	}
	return bus.NodeFault{
		Code: condition.ClockWrong,
		What: "its nats-server is stopped because its clock is " + skew.String(), Next: bus.Command(clockCommand, n.cfg.Node),
	}
}

// expiringStream is a local replica of a stream that has a max_age or allows per-message TTLs.
type expiringStream struct {
	Name    string // ACCOUNT/STREAM in an application account
	Config  jsapi.Removal
	State   jsapi.StreamState
	Cluster jsapi.Cluster
}

// listExpiringStreams returns the local replicas in which a wrong clock could expire messages too early, sorted by
// name. Those are the streams with a max_age, and application streams that allow per-message TTLs. The nonces bucket is
// left out, because it holds nothing of lasting value.
func listExpiringStreams(ctx context.Context, server *sys.Monitor) (streams []expiringStream, err error) {
	ctx, cancel := context.WithTimeout(ctx, reporting.CheckTimeout)
	defer cancel()

	jsz, err := server.ReadJsz(ctx, sys.JszRequest{AllAccounts: true, Streams: true, Configs: true})
	for _, a := range jsz.Accounts {
		_, isApp := bus.AppAccountOf(a.Name)
		for _, s := range a.Streams {
			name := a.FullName(s.Name)
			hasExpiry := s.Config.MaxAge > 0 || (isApp && s.Config.AllowTTL)
			if hasExpiry && name != stream.Name(stream.Nonces) {
				streams = append(streams, expiringStream{Name: name, Config: s.Config.Removal, State: s.State, Cluster: s.Cluster})
			}
		}
	}

	slices.SortFunc(streams, func(a, b expiringStream) int { return strings.Compare(a.Name, b.Name) })
	return streams, err
}

// clockWarner produces the warnings about the effects of a wrong clock, and about the clock guard, which stops the
// server when the clock is wrong.
type clockWarner struct {
	cfg Config

	streams  []expiringStream
	listedAt time.Time
	logged   string // the incident and streams that were last written to the log

	hasProbeFailed bool              // the previous check of the clock guard failed
	unreachedFor   condition.Lasting // how long the guard has failed to reach a running node
}

// warnings returns all current clock warnings. It refreshes the list of streams with expiring messages if that is due,
// and keeps the old list on error. runningPeers is the number of other nodes that are known to be running.
func (w *clockWarner) warnings(ctx context.Context, runningPeers int) []bus.NodeFault {
	now := w.cfg.Now()
	if now.Sub(w.listedAt) >= expiringStreamsInterval {
		w.listedAt = now
		if streams, err := listExpiringStreams(ctx, w.cfg.Monitor); err == nil {
			w.streams = streams
		}
	}
	return slices.Concat(w.incidentWarning(), w.blockedExpiryWarnings(now), w.unguardedWarning(runningPeers))
}

// unguardedWarning returns a warning if the clock guard, which stops the server when the clock is wrong, is turned off
// or not working.
func (w *clockWarner) unguardedWarning(runningPeers int) []bus.NodeFault {
	err := w.cfg.Clock.Probe()
	isLasting := err != nil && w.hasProbeFailed // wait for a second failure, because a guard starts a moment after its server
	w.hasProbeFailed = err != nil

	// The guard needs two answers to stop the server. A node that is down can't answer, and has its own alert.
	reach := w.cfg.Clock.FailedReach()
	missesRunningPeer := reach != nil && reach.Answered < min(runningPeers, reporting.MinServingPeers)
	isUnreached := w.unreachedFor.Observe(missesRunningPeer, w.cfg.Now()) >= unreachedGracePeriod

	warning := bus.NodeFault{Code: condition.ClockUnguarded}
	switch {
	case w.cfg.Clock.IsOverridden():
		warning.What = "its clock guard is turned off, so a wrong clock can delete messages"
		warning.Next = bus.Command("sudo rm %s, on %s", w.cfg.Clock.OverridePath(), w.cfg.Node)
	case !isLasting && isUnreached:
		warning.What = "its clock guard cannot ask the other nodes for the time, so a wrong clock can delete messages: " +
			strings.Join(reach.Errors, "; ")
		warning.Next = "check that the nodes can reach each other's API port: unibusctl help clocks"
	case !isLasting:
		return nil
	case errors.Is(err, clockguard.ErrNotRunning):
		warning.What = "its clock guard is not running, so a wrong clock can delete messages"
		warning.Next = bus.Command("if the other nodes are healthy: sudo systemctl restart unibus-nats, on %s", w.cfg.Node)
	default:
		warning.What = "its clock guard cannot find the other nodes: " + err.Error()
		warning.Next = "unibusctl cluster apply"
	}
	return []bus.NodeFault{warning}
}

// incidentWarning returns a warning if the server recently ran with a wrong clock. It lists the streams whose messages
// may have expired at the wrong time, and also logs the full list whenever it changes.
func (w *clockWarner) incidentWarning() []bus.NodeFault {
	skew := w.cfg.Clock.Incident()
	if skew == nil {
		return nil
	}

	// List the streams with expiring messages that have ever had a message.
	var names []string
	for _, s := range w.streams {
		if s.State.LastSeq > 0 {
			names = append(names, s.Name)
		}
	}

	if entry := fmt.Sprint(skew.At, names); entry != w.logged {
		w.logged = entry
		w.cfg.Log.Warn("a wrong clock may have affected these streams", "at", skew.PeerTime(), "clock", skew.String(), "streams", names)
	}

	if len(names) == 0 {
		return nil
	}
	if more := len(names) - maxNamedStreams; more > 0 {
		names = append(names[:maxNamedStreams], fmt.Sprintf("and %d more (see the log of unibus-membership)", more))
	}
	return []bus.NodeFault{{
		Code: condition.ClockIncident,
		What: fmt.Sprintf("its clock was %s at %s, so messages may have expired at the wrong time in %s", skew,
			skew.PeerTime().Format(time.RFC3339), strings.Join(names, ", ")),
		Next: bus.Command("check these streams, then: sudo rm %s, on %s", w.cfg.Clock.IncidentPath(), w.cfg.Node),
	}}
}

// blockedExpiryWarnings returns a warning for each stream that this node leads and whose first message is dated in the
// future. The server applies max_age from the front of a stream, so that message keeps all later ones from expiring.
func (w *clockWarner) blockedExpiryWarnings(now time.Time) (warnings []bus.NodeFault) {
	for _, s := range w.streams {
		isBlocked := s.Config.MaxAge > 0 && s.State.Messages > 0 && s.State.FirstTime.Sub(now) > maxExpiryDelay

		// Invites need no warning, because an expired invite is rejected even if it is still stored.
		if !isBlocked || s.Cluster.Leader != w.cfg.Node || s.Name == stream.Name(stream.Invites) {
			continue
		}

		warnings = append(warnings, bus.NodeFault{
			Code: condition.ExpiryBlocked,
			What: fmt.Sprintf("messages in %s do not expire, because its first message (sequence %d) is dated in the future, at %s",
				s.Name, s.State.FirstSeq, s.State.FirstTime.UTC().Format(time.RFC3339)),
			Next: "delete that message: unibusctl help clocks",
		})
	}
	return warnings[:min(len(warnings), reporting.MaxStreams)]
}

package appwatch

import (
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/jsapi"
)

// nearlyFullPercent is the usage from which a stream counts as nearly full. The alerts about other limits use the same threshold.
const nearlyFullPercent = 80

// A replica counts as current while it responds and lags by few entries. The server's own flag is false whenever a
// message is in flight.
const (
	maxReplicaSilence = 3 * time.Second
	maxReplicaLag     = 100
)

// A stream is restoring until unibusctl restore has given it its subjects back.
const (
	appRestoring             bus.AppCondition  = "restoring"
	attentionStreamRestoring bus.AttentionKind = "stream_restoring"
)

// streamRecord holds a stream's statistics, and the history needed to evaluate the next poll. In a node's report,
// Condition covers only the stream's limits and leader. The merge adds the other conditions.
type streamRecord struct {
	bus.AppStreamInfo
	FirstAt           time.Time        `json:"first_at,omitzero"`
	EmptyMirrorLastAt time.Time        `json:"stored_at,omitzero"` // for an empty mirror, the time of the last message that it had
	UnmatchedPeriod   *unmatchedPeriod `json:"waiting,omitempty"`
	TrackedOrigins    []originRecord   `json:"followed,omitempty"`

	IsRestoring bool `json:"restoring,omitzero"`
}

func (r *streamRecord) key() streamKey { return streamKey{r.Account, r.Name} }

// evaluateStream builds the monitoring record for node's replica of stream s. info has the basic statistics, and h the
// records from the previous poll. On the leader, it checks for work queue messages that no consumer matches, and for
// problems with mirrors and sources. Other nodes repeat the previous findings, so that those survive an election.
func evaluateStream(info bus.AppStreamInfo, s *serverStream, node string, h *history) streamRecord {
	// A restore marks the stream with two metadata keys: one until its messages are complete, and one until its last
	// settings are applied. The conversion is needed because those fields have a named bool type.
	record := streamRecord{AppStreamInfo: info, IsRestoring: bool(s.Config.Metadata.IsRestoring || s.Config.Metadata.HasDeferredSettings)}

	// Keep the time of one message, to check later that a mirror's messages really came from its current origin. An
	// empty mirror has only the time of the last message that it once held.
	switch {
	case s.State.Messages > 0:
		record.FirstAt = s.State.FirstTime
	case s.Mirror != nil:
		record.EmptyMirrorLastAt = s.State.LastTime
	}

	last := h.streams[record.key()]
	if last == nil || record.CreatedAt.After(last.MeasuredAt) {
		last = &streamRecord{} // a new or recreated stream has no history
	}

	// Carry over what earlier polls found about lost messages and overload.
	record.Lost, record.LostAt = last.Lost, last.LostAt
	record.Overload = last.Overload

	if record.Leader != node {
		record.Unmatched, record.UnmatchedPeriod = last.Unmatched, last.UnmatchedPeriod
		record.TrackedOrigins = last.TrackedOrigins
		return record
	}

	record.updateUnmatched(s, last, h.consumers)
	record.updateOrigins(s, last)
	return record
}

// listProblems returns all problems of a stream after merging, worst first.
func (r *streamRecord) listProblems() (problems []bus.AppCondition) {
	for _, condition := range conditionOrder {
		if condition.NeedsAttention() && r.hasCondition(condition) {
			problems = append(problems, condition)
		}
	}
	return problems
}

// hasCondition reports whether condition applies to the stream, or to one of the streams that it mirrors or sources. A
// stream can have several conditions, but r.Condition covers only its limits and leader, so the others are derived
// here.
func (r *streamRecord) hasCondition(condition bus.AppCondition) bool {
	switch {
	case r.Condition == condition:
		return true
	case condition == bus.AppConsumerVanished: // Vanished lists consumers that have disappeared
		return len(r.Vanished) > 0
	case r.Condition == bus.AppUnavailable: // the remaining statistics are stale
		return false
	case condition == appRestoring:
		return r.IsRestoring
	case condition == bus.AppLosing: // AppIntent says whether the application has declared losses as intended
		return isRecentLoss(r.AppIntent, r.LostAt, r.MeasuredAt)
	case condition == bus.AppOverloaded:
		return isRecentLoss(r.AppIntent, r.Overload.SeenAt, r.MeasuredAt)
	case condition == bus.AppUnmatched:
		return r.hasUnmatchedJobs()
	}
	return slices.ContainsFunc(r.Origins, func(o bus.AppOrigin) bool { return o.Condition == condition })
}

// describeStream returns the statistics of node's replica of a stream, without those of its consumers. wasLeaderless
// says whether the previous poll found no leader.
func describeStream(account bus.AppAccount, s *serverStream, node string, wasLeaderless bool, now time.Time) bus.AppStreamInfo {
	info := bus.AppStreamInfo{
		Account: account, Name: s.Name, Kind: streamKind(s.Name), CreatedAt: s.Created, MeasuredAt: now,
		Memory: s.Config.Storage == "memory", Retention: s.Config.Retention, Discard: s.Config.Discard,
		MaxBytes: max(s.Config.MaxBytes, 0), MaxMessages: max(s.Config.MaxMsgs, 0), MaxAgeSeconds: int64(s.Config.MaxAge / time.Second),
		Messages: s.State.Messages, Bytes: uint64(s.State.Bytes), PercentFull: int(s.percentFull()), Subjects: s.State.NumSubjects,
		FirstSeq: s.State.FirstSeq, LastSeq: s.State.LastSeq,
		Replicas: max(s.Config.Replicas, 1), Leader: s.Group.Leader, Condition: s.condition(), AppIntent: s.Config.Metadata.intent(),
	}

	isCounter := s.Config.IsCounter // a copy, so that info doesn't keep the server's whole response in memory
	info.Counter = &isCounter
	info.Reserved = info.MaxBytes * int64(info.Replicas)
	if s.State.Messages > 0 {
		info.LastAt = s.State.LastTime
	}
	info.Nodes, info.CurrentReplicas = groupMembers(s.Group, node)

	// One poll without a leader may just have hit an election, so it takes two to be unavailable.
	if info.Leader == "" && wasLeaderless {
		info.Condition = bus.AppUnavailable
	}
	return info
}

func streamKind(name string) bus.AppStreamKind {
	switch {
	case strings.HasPrefix(name, "KV_"):
		return bus.AppBucket
	case strings.HasPrefix(name, "OBJ_"):
		return bus.AppObjectStore
	}
	return bus.AppPlainStream
}

// groupMembers returns the sorted names of the nodes in a Raft group, and how many of them are up to date, as seen by
// node. node counts itself as up to date.
func groupMembers(group jsapi.Cluster, node string) (names []string, current int) {
	names = []string{node}
	current = 1
	for _, peer := range group.Replicas {
		if peer.Node == node {
			continue
		}

		// For a peer that it hasn't seen since it started, the server reports a sentence instead of a name.
		if !strings.Contains(peer.Node, " ") {
			names = append(names, peer.Node)
		}

		isResponding := !peer.Offline && peer.Silence > 0 && peer.Silence < maxReplicaSilence // Silence is the time since the peer last responded; 0 means never
		isKeepingUp := isResponding && peer.Lag <= maxReplicaLag
		if peer.Current || isKeepingUp {
			current++
		}
	}

	slices.Sort(names)
	return names, current
}

func (s *serverStream) percentFull() float64 {
	return max(percentOf(float64(s.State.Bytes), s.Config.MaxBytes), percentOf(float64(s.State.Messages), s.Config.MaxMsgs))
}

// percentOf returns used as a percentage of limit, or 0 if there is no limit.
func percentOf(used float64, limit int64) float64 {
	if limit <= 0 {
		return 0
	}
	return 100 * used / float64(limit)
}

// isAtLimit reports whether one more message of the usual size would exceed a limit of the stream.
func (s *serverStream) isAtLimit() bool {
	if s.State.Messages == 0 {
		return false
	}
	withOneMore := int64(s.State.Bytes) + int64(s.State.Bytes)/int64(s.State.Messages)
	return percentOf(float64(s.State.Messages), s.Config.MaxMsgs) >= 100 || percentOf(float64(withOneMore), s.Config.MaxBytes) >= 100
}

// condition reports whether the stream is full or nearly full. A stream that is sealed, or that routinely discards its
// oldest messages under limits retention, is always OK.
func (s *serverStream) condition() bus.AppCondition {
	isMeantToBeFull := s.Config.Sealed || (s.Config.Retention == "limits" && s.Config.Discard == "old")
	switch {
	case isMeantToBeFull:
		return bus.AppOK
	case s.Config.Discard == "new" && s.isAtLimit():
		return bus.AppFull
	case s.percentFull() > nearlyFullPercent:
		return bus.AppNearlyFull
	}
	return bus.AppOK
}

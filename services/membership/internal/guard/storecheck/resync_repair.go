package storecheck

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"

	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/tick"
)

// This file resyncs suspect replicas, whose files are intact but may be missing messages. Nothing is corrupt, so there
// are no notices for an operator to clear.

const (
	// SuspectStreams stands for all suspect replicas, wherever a command takes the name of a stream.
	SuspectStreams = "_in_doubt_"
	// InterestStreams is a synonym of SuspectStreams. The unibusctl of rc.7 and rc.8 sends only this name.
	InterestStreams = "_interest_"
)

const (
	// ResyncOrderTTL is how long an order to replace replicas, or an operator's request for one, stays valid. After a
	// longer outage, the other nodes may no longer have the same messages.
	ResyncOrderTTL = 3 * time.Minute
	// comparisonTimeout is how long an operator's request waits for the nodes to compare their counts. The restart must
	// follow within the two minutes that unibusctl gives a command over ssh.
	comparisonTimeout = 70 * time.Second

	day           = 24 * time.Hour
	dirTimeLayout = "20060102T150405Z"
)

func meansSuspectStreams(name string) bool { return name == SuspectStreams || name == InterestStreams }

// ResyncOrder is the membership service's instruction for the suspect replicas. It applies to the [ResyncState] with
// the same At and Replacements.
type ResyncOrder struct {
	At           time.Time `json:"at"`
	Replacements int       `json:"replacements,omitempty"`

	Replace         map[string]string `json:"replace,omitempty"` // the Raft group of each replica to set aside, by stream
	CompleteStreams []string          `json:"whole,omitempty"`   // streams that need no replacement after an empty start
	IssuedAt        time.Time         `json:"given,omitzero"`

	Finish         bool `json:"finish,omitempty"`      // the resync is over: the replicas that it covered are complete
	DeleteOldFiles bool `json:"drops_files,omitempty"` // with Finish: the files that were set aside aren't the last copy of anything

	HasNoSuspects bool   `json:"no_doubts,omitempty"`
	Skips         []Skip `json:"skips,omitempty"` // saved even if the order doesn't apply to the current state
}

// AppliesTo reports whether the order was given for the store's current files, as described by state. Both may be nil.
func (o *ResyncOrder) AppliesTo(state *ResyncState) bool {
	current := state.OrDefault()
	return o != nil && o.At.Equal(current.At) && o.Replacements == current.Replacements
}

// allowsReplacement reports whether the order applies to state, lists replicas to replace, and hasn't expired.
func (o *ResyncOrder) allowsReplacement(state *ResyncState, now time.Time) bool {
	return o.AppliesTo(state) && len(o.Replace) > 0 && now.Sub(o.IssuedAt).Abs() < ResyncOrderTTL
}

// ReplacementsInLastDay returns the times of the replacements of the last 24 hours.
func (rs *ResyncState) ReplacementsInLastDay(now time.Time) []time.Time {
	return slices.DeleteFunc(slices.Clone(rs.ReplacedAt), func(at time.Time) bool { return now.Sub(at).Abs() >= day })
}

// resyncDir returns the directory for the files that the current resync sets aside.
func (s *Store) resyncDir(state *ResyncState) string {
	if state.IsEmptyStart() {
		return filepath.Join(s.stateDir, "empty-start", state.At.Format(dirTimeLayout))
	}
	return filepath.Join(s.stateDir, "short", state.SetAsideAt.Format(dirTimeLayout))
}

// finishResync marks the current resync as finished, if order says so. It deletes the replaced replicas' old files,
// unless the order says that they may be the last copy of some messages.
func (s *Store) finishResync(order *ResyncOrder) error {
	state := s.readResyncState()
	if !state.IsResyncing() || !order.AppliesTo(state) || !order.Finish {
		return nil
	}

	if order.DeleteOldFiles {
		if err := os.RemoveAll(s.resyncDir(state)); err != nil {
			return err
		}
	} else if exists(s.resyncDir(state)) {
		s.log.Warn("files that were set aside stay, because another node may have lost its own", "dir", s.resyncDir(state))
	}

	state.EmptyStartFinished = true // also ends the checks that follow a start with an empty store
	state.SafeCopies = nil
	state.SetAsideAt = time.Time{}
	return s.saveResyncState(state)
}

// replaceSuspectReplicas carries out an order to resync replicas that may be missing messages, or finishes an
// interrupted one. It moves their files aside, so that the server copies them again when it starts. The server must be
// stopped.
//
// It records the result in the store's resync state. There, SafeCopies lists the replicas that should be complete:
// those that the order says already are, and those that are now copied afresh.
func (s *Store) replaceSuspectReplicas(order *ResyncOrder, notices map[string]DamageNotice) error {
	state := s.readResyncState().OrDefault()

	// Save a new order before moving anything, so that the next check can finish it after an interruption.
	if now := s.now().UTC(); order.allowsReplacement(&state, now) {
		if !state.IsResyncing() {
			state.SetAsideAt = now // a new resync begins
		}
		state.Replacements++                                             // numbers the directory for the old files
		state.ReplacedAt = append(state.ReplacementsInLastDay(now), now) // the times of the last day's replacements
		state.Replacing = order.Replace                                  // the work still to do, as Raft groups by stream ID
		state.SafeCopies = append(state.SafeCopies, order.CompleteStreams...)
		state.RequestedAt = time.Time{} // any request from an operator is now being fulfilled
		if err := s.saveResyncState(&state); err != nil {
			return err
		}
	}
	if len(state.Replacing) == 0 {
		return nil
	}

	var errs []error
	dir := filepath.Join(s.resyncDir(&state), fmt.Sprint(state.Replacements))
	for _, id := range slices.Sorted(maps.Keys(state.Replacing)) {
		r := s.replicaOf(id)

		// Skip a stream that was recreated or scaled down since the order, or is being repaired for corruption.
		if r == nil || !r.isStillReplaceable(state.Replacing[id], notices[id]) {
			continue
		}
		if err := s.setSuspectReplicaAside(r, filepath.Join(dir, idPath(id))); err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", id, err))
			continue
		}
		state.SafeCopies = append(state.SafeCopies, id)
	}

	if state.IsEmptyStart() {
		s.log.Info("the server copies interest streams again, because it began with an empty store", "streams", len(state.Replacing))
	} else {
		s.log.Info("the server copies streams again, because its replicas lacked messages", "streams", len(state.Replacing))
	}
	state.Replacing = nil // even after an error, because the order is out of date once the server has run
	return errors.Join(append(errs, s.saveResyncState(&state))...)
}

// isStillReplaceable reports whether r is still the replica that an order refers to by its Raft group, and isn't being
// repaired for corruption. Since the order was given, an application may have recreated the stream or scaled it down.
func (r *replica) isStillReplaceable(group string, notice DamageNotice) bool {
	var config accountConfig
	isReplicated := readJSON(filepath.Join(r.streamDir, "meta.inf"), &config) == nil && config.Replicas >= stream.Replicas
	return r.Group == group && isReplicated && !notice.IsBeingRepaired()
}

// IsBeingRepaired reports whether the repair of corruption is in charge of the replica's files, so a resync must leave
// them alone.
func (n DamageNotice) IsBeingRepaired() bool {
	return n.UsesDamagedFiles() || n.AwaitsReplacement() || n.ChosenAsSource
}

// setSuspectReplicaAside moves a replica's messages and Raft log to dir, so that the server copies the stream again.
// The call can be repeated after an interruption.
//
// The log must go too: its snapshot may list the lost messages as deleted, and the server would then not copy them. The
// stream's settings, its consumers and the Raft vote stay. Without the settings and consumers, the server could again
// drop messages as unwanted while it copies them.
func (s *Store) setSuspectReplicaAside(r *replica, dir string) error {
	// First remove the files from the saved state, so that the next check doesn't report their absence as damage.
	r.forgetFiles(includingLog)
	if err := errors.Join(s.saveLedger(r), s.mkdir(dir)); err != nil {
		return err
	}
	return moveAll(append([]movedPath{{"msgs", filepath.Join(r.streamDir, "msgs")}}, r.logPaths()...), dir)
}

// updateResyncState locks the store, applies change to its ResyncState, and saves the result.
func (s *Store) updateResyncState(ctx context.Context, change func(*ResyncState)) error {
	unlock, err := s.lock(ctx)
	if err != nil {
		return err
	}
	defer unlock()

	state := s.readResyncState().OrDefault()
	change(&state)
	return s.saveResyncState(&state)
}

// requestResync records an operator's request to resync all replicas that may be missing messages. It waits until the
// nodes have ordered the next Check to replace them, or have found that there are none. It fails if neither happens
// within comparisonTimeout.
func (s *Store) requestResync(ctx context.Context) error {
	if err := s.updateResyncState(ctx, func(state *ResyncState) { state.RequestedAt = s.now().UTC() }); err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, comparisonTimeout)
	defer cancel()
	for {
		state := s.readResyncState()
		order := s.readOrders().Resync
		if order.AppliesTo(state) && (order.HasNoSuspects || order.allowsReplacement(state, s.now())) {
			return nil
		}
		if tick.Pause(ctx, wakeInterval) != nil {
			return errors.New("none of the streams that may be missing messages can be copied safely from the " +
				"other nodes; see unibusctl cluster status")
		}
	}
}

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

	"unibus.internal/bus/stream"
)

// This file replaces the replicas that are in doubt. Nothing is damaged, so there are no notices for an operator to clear.

const (
	// SuspectStreams stands for all replicas that are in doubt, where a command takes the name of a stream.
	SuspectStreams = "_in_doubt_"
	// InterestStreams is the released name of SuspectStreams, from the time when only an empty start caused doubts.
	InterestStreams = "_interest_"
)

const (
	// ResyncOrderTTL is how long an order to replace replicas is valid, and also an operator's request for one. After a longer
	// outage, the other nodes may no longer have what they had.
	ResyncOrderTTL = 3 * time.Minute
	// comparisonTimeout is how long an operator's request waits for the nodes to compare their counts. The restart must
	// follow within the two minutes that unibusctl gives a command over ssh.
	comparisonTimeout = 70 * time.Second

	day           = 24 * time.Hour
	dirTimeLayout = "20060102T150405Z"
)

func meansSuspectStreams(name string) bool { return name == SuspectStreams || name == InterestStreams }

// ResyncOrder answers the Doubts that have the same At and Replacements.
type ResyncOrder struct {
	At           time.Time `json:"at"`
	Replacements int       `json:"replacements,omitempty"`

	Replace         map[string]string `json:"replace,omitempty"` // the Raft group of each replica to set aside, by stream
	CompleteStreams []string          `json:"whole,omitempty"`   // the streams that need no replacement after an empty start
	IssuedAt        time.Time         `json:"given,omitzero"`

	Finish         bool `json:"finish,omitempty"`      // the replicas of the empty start, and those that were replaced, are whole
	DeleteOldFiles bool `json:"drops_files,omitempty"` // with Finish: what was set aside is nobody's last copy

	HasNoSuspects bool   `json:"no_doubts,omitempty"`
	Skips         []Skip `json:"skips,omitempty"` // to be remembered, whatever the order answers
}

// AppliesTo reports whether the order is about the present files. Both may be nil.
func (o *ResyncOrder) AppliesTo(d *ResyncState) bool {
	present := d.OrDefault()
	return o != nil && o.At.Equal(present.At) && o.Replacements == present.Replacements
}

func (o *ResyncOrder) allowsReplacement(d *ResyncState, now time.Time) bool {
	return o.AppliesTo(d) && len(o.Replace) > 0 && now.Sub(o.IssuedAt).Abs() < ResyncOrderTTL
}

// ReplacementsInLastDay returns the times of the replacements of the last 24 hours.
func (d *ResyncState) ReplacementsInLastDay(now time.Time) []time.Time {
	return slices.DeleteFunc(slices.Clone(d.ReplacedAt), func(at time.Time) bool { return now.Sub(at).Abs() >= day })
}

// resyncDir holds the files that the present repair has set aside.
func (s *Store) resyncDir(d *ResyncState) string {
	if d.IsEmptyStart() {
		return filepath.Join(s.stateDir, "empty-start", d.At.Format(dirTimeLayout))
	}
	return filepath.Join(s.stateDir, "short", d.SetAsideAt.Format(dirTimeLayout))
}

// finishResync carries out the order that ends a repair.
func (s *Store) finishResync(order *ResyncOrder) error {
	d := s.readResyncState()
	if !d.IsResyncing() || !order.AppliesTo(d) || !order.Finish {
		return nil
	}
	if order.DeleteOldFiles {
		if err := os.RemoveAll(s.resyncDir(d)); err != nil {
			return err
		}
	} else if exists(s.resyncDir(d)) {
		s.log.Warn("files that were set aside stay, because another node may have lost its own", "dir", s.resyncDir(d))
	}
	d.EmptyStartFinished = true
	d.SafeCopies = nil
	d.SetAsideAt = time.Time{}
	return s.saveResyncState(d)
}

// replaceSuspectReplicas carries out an order to replace replicas, or the rest of an interrupted one. The server must be stopped.
func (s *Store) replaceSuspectReplicas(order *ResyncOrder, notices map[string]DamageNotice) error {
	d := s.readResyncState().OrDefault()
	if now := s.now().UTC(); order.allowsReplacement(&d, now) {
		if !d.IsResyncing() {
			d.SetAsideAt = now
		}
		d.Replacements++
		d.ReplacedAt = append(d.ReplacementsInLastDay(now), now)
		d.Replacing = order.Replace
		d.SafeCopies = append(d.SafeCopies, order.CompleteStreams...)
		d.RequestedAt = time.Time{}
		if err := s.saveResyncState(&d); err != nil {
			return err
		}
	}
	if len(d.Replacing) == 0 {
		return nil
	}
	var errs []error
	dir := filepath.Join(s.resyncDir(&d), fmt.Sprint(d.Replacements))
	for _, id := range slices.Sorted(maps.Keys(d.Replacing)) {
		r := s.replicaOf(id)
		if r == nil || !r.isStillReplaceable(d.Replacing[id], notices[id]) {
			continue
		}
		if err := s.setSuspectReplicaAside(r, filepath.Join(dir, idPath(id))); err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", id, err))
			continue
		}
		d.SafeCopies = append(d.SafeCopies, id)
	}
	if d.IsEmptyStart() {
		s.log.Info("the server copies interest streams again, because it began with an empty store", "streams", len(d.Replacing))
	} else {
		s.log.Info("the server copies streams again, because its replicas lacked messages", "streams", len(d.Replacing))
	}
	d.Replacing = nil // also after an error: once the server has run, the order is out of date
	return errors.Join(append(errs, s.saveResyncState(&d))...)
}

// isStillReplaceable reports whether a replica is the one that an order means, and no repair of damage is using its files. A
// program may have made its stream again, or have left this node with the only replica.
func (r *replica) isStillReplaceable(group string, notice DamageNotice) bool {
	var config accountConfig
	isReplicated := readJSON(filepath.Join(r.streamDir, "meta.inf"), &config) == nil && config.Replicas >= stream.Replicas
	return r.Group == group && isReplicated && !notice.IsBeingRepaired()
}

// IsBeingRepaired reports whether the repair of damage decides what becomes of the replica's files.
func (n DamageNotice) IsBeingRepaired() bool {
	return n.UsesDamagedFiles() || n.AwaitsReplacement() || n.Chosen
}

// setSuspectReplicaAside moves the messages and the Raft log, whose snapshot may list the lost messages as deleted. The settings,
// the consumers and the vote stay, so that the server knows what to keep before it copies anything. It can be repeated after an
// interruption.
func (s *Store) setSuspectReplicaAside(r *replica, dir string) error {
	r.forgetFiles(true)
	if err := errors.Join(s.saveLedger(r), s.mkdir(dir)); err != nil {
		return err
	}
	return moveAll(append([]movedPath{{"msgs", filepath.Join(r.streamDir, "msgs")}}, r.logPaths()...), dir)
}

// updateResyncState changes the Doubts under the store's lock.
func (s *Store) updateResyncState(ctx context.Context, change func(*ResyncState)) error {
	unlock, err := s.lock(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	d := s.readResyncState().OrDefault()
	change(&d)
	return s.saveResyncState(&d)
}

// requestResync is MarkForQuarantine for SuspectStreams. It returns when the next Check will replace the replicas that are
// in doubt, or when there are none.
func (s *Store) requestResync(ctx context.Context) error {
	if err := s.updateResyncState(ctx, func(d *ResyncState) { d.RequestedAt = s.now().UTC() }); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, comparisonTimeout)
	defer cancel()
	for {
		d := s.readResyncState()
		order := s.readOrders().Resync
		if order.AppliesTo(d) && (order.HasNoSuspects || order.allowsReplacement(d, s.now())) {
			return nil
		}
		if stream.Pause(ctx, wakeInterval) != nil {
			return errors.New("none of the streams that may be missing messages can be copied safely from the " +
				"other nodes; see unibusctl cluster status")
		}
	}
}

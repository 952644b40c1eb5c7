package storecheck

import (
	"cmp"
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

// This file remembers that the server has begun with an empty store, and replaces the replicas of interest streams that it made
// then. They may lack messages: see copySettingsBack. Nothing is damaged, so there are no notices for an operator to clear.

// InterestStreams stands for all interest streams of application accounts, where a command takes the name of a stream.
const InterestStreams = "_interest_"

const (
	// EmptyStartOrderTTL is how long an order to replace replicas is valid, and also an operator's request for one. After a longer
	// outage, the other nodes may no longer have what they had.
	EmptyStartOrderTTL = 3 * time.Minute
	// comparisonTimeout is how long an operator's request waits for the nodes to compare their counts. The restart must
	// follow within the two minutes that unibusctl gives a command over ssh.
	comparisonTimeout = 70 * time.Second
)

// EmptyStart says when the store was last empty, and what has been done about that.
type EmptyStart struct {
	At         time.Time `json:"at,omitzero"` // zero until the server has made its store
	IsFinished bool      `json:"finished,omitempty"`

	// Prepared has the streams whose replica has had its consumers from its first message on, or is otherwise known to be whole.
	Prepared     []string `json:"prepared,omitempty"`
	KeptSettings bool     `json:"kept_settings,omitempty"` // see keepInterestSettings

	Replacements int               `json:"replacements,omitempty"` // how many orders have been carried out
	Replacing    map[string]string `json:"replacing,omitempty"`    // the order that a check was carrying out when it was interrupted
	RequestedAt  time.Time         `json:"requested_at,omitzero"`  // when an operator last asked for a replacement
}

// EmptyStartOrder answers the EmptyStart that has the same At and Replacements.
type EmptyStartOrder struct {
	At           time.Time `json:"at"`
	Replacements int       `json:"replacements,omitempty"`

	Replace map[string]string `json:"replace,omitempty"` // the Raft group of each replica to set aside, by stream
	Whole   []string          `json:"whole,omitempty"`   // the streams that need no replacement
	Given   time.Time         `json:"given,omitzero"`

	Finish     bool `json:"finish,omitempty"`
	DropsFiles bool `json:"drops_files,omitempty"` // with Finish: what was set aside is nobody's last copy
}

// IsPending reports whether replicas may still lack messages. e may be nil.
func (e *EmptyStart) IsPending() bool { return e != nil && !e.IsFinished }

// Answers reports whether the order is about the present files of a pending empty start. Both may be nil.
func (o *EmptyStartOrder) Answers(e *EmptyStart) bool {
	return o != nil && e.IsPending() && o.At.Equal(e.At) && o.Replacements == e.Replacements
}

func (o *EmptyStartOrder) allowsReplacement(e *EmptyStart, now time.Time) bool {
	return o.Answers(e) && len(o.Replace) > 0 && now.Sub(o.Given).Abs() < EmptyStartOrderTTL
}

func emptyStartPath(root string) string { return filepath.Join(root, stateDirName, "empty-start.json") }

func (s *Store) metaGroupFile() string { return filepath.Join(s.raftRoot(), MetaGroup, "meta.inf") }

// skippedDir holds the files that were set aside after an empty start.
func (s *Store) skippedDir(e *EmptyStart) string {
	return filepath.Join(s.stateDir, "empty-start", e.At.Format("20060102T150405Z"))
}

// readEmptyStart returns nil for a store that an earlier release has begun. A file that cannot be read counts as a new start.
func (s *Store) readEmptyStart() *EmptyStart {
	var e EmptyStart
	if readJSON(emptyStartPath(s.root), &e) == nil {
		return &e
	}
	wasChecked := exists(s.ledgerDir()) || exists(s.accountLedgerDir())
	if wasChecked && !exists(emptyStartPath(s.root)) {
		return nil
	}
	return &EmptyStart{}
}

func (s *Store) saveEmptyStart(e *EmptyStart) error {
	if err := s.mkdir(s.stateDir); err != nil {
		return err
	}
	return errors.Join(writeJSON(emptyStartPath(s.root), e, 0o600, true), syncDir(s.stateDir))
}

// noteEmptyStart records that the store is new. It must come before the first ledger is written.
func (s *Store) noteEmptyStart() error {
	e := s.readEmptyStart()
	if e == nil || !e.At.IsZero() {
		return nil
	}
	var meta raftGroupMeta
	_ = readJSON(s.metaGroupFile(), &meta) // the server may not have made it yet
	e.At = cmp.Or(meta.Created, s.now()).UTC()
	return s.saveEmptyStart(e)
}

// finishEmptyStart carries out the order that ends an empty start.
func (s *Store) finishEmptyStart(order *EmptyStartOrder) error {
	e := s.readEmptyStart()
	if !order.Answers(e) || !order.Finish {
		return nil
	}
	if order.DropsFiles {
		if err := os.RemoveAll(s.skippedDir(e)); err != nil {
			return err
		}
	} else if exists(s.skippedDir(e)) {
		s.log.Warn("files that were set aside stay, because another node may have lost its own", "dir", s.skippedDir(e))
	}
	return s.saveEmptyStart(&EmptyStart{At: e.At, IsFinished: true, KeptSettings: e.KeptSettings})
}

// replaceNewReplicas carries out an order to replace replicas, or the rest of an interrupted one. The server must be stopped.
func (s *Store) replaceNewReplicas(order *EmptyStartOrder, notices map[string]DamageNotice) error {
	e := s.readEmptyStart()
	if order.allowsReplacement(e, s.now()) {
		e.Replacements++
		e.Replacing = order.Replace
		e.Prepared = append(e.Prepared, order.Whole...)
		e.RequestedAt = time.Time{}
		if err := s.saveEmptyStart(e); err != nil {
			return err
		}
	}
	if e == nil || len(e.Replacing) == 0 {
		return nil
	}
	var errs []error
	dir := filepath.Join(s.skippedDir(e), fmt.Sprint(e.Replacements))
	for _, id := range slices.Sorted(maps.Keys(e.Replacing)) {
		r := s.replicaOf(id)
		if r == nil || !r.isStillReplaceable(e.Replacing[id], notices[id]) {
			continue
		}
		if err := s.setNewReplicaAside(r, filepath.Join(dir, idPath(id))); err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", id, err))
			continue
		}
		e.Prepared = append(e.Prepared, id)
	}
	s.log.Info("the server copies interest streams again, because it began with an empty store", "streams", len(e.Replacing))
	e.Replacing = nil // also after an error: once the server has run, the order is out of date
	return errors.Join(append(errs, s.saveEmptyStart(e))...)
}

// isStillReplaceable reports whether a replica is the one that an order means, and no repair of damage is using its files. A
// program may have made its stream again, or have left this node with the only replica.
func (r *replica) isStillReplaceable(group string, notice DamageNotice) bool {
	isBeingRepaired := notice.IsSuspected() || notice.HasCopy() || notice.Chosen
	return r.isOfApp() && r.Group == group && isReplicatedInterestStream(r.streamDir) && !isBeingRepaired
}

// setNewReplicaAside moves the messages and the Raft log, whose snapshot may list the skipped messages as deleted. The settings,
// the consumers and the vote stay. It can be repeated after an interruption.
func (s *Store) setNewReplicaAside(r *replica, dir string) error {
	r.forgetFiles(true)
	if err := errors.Join(s.saveLedger(r), s.mkdir(dir)); err != nil {
		return err
	}
	return moveAll(append([]movedPath{{"msgs", filepath.Join(r.streamDir, "msgs")}}, r.logPaths()...), dir)
}

// requestReplacement is MarkForQuarantine for InterestStreams. It returns when the next Check will replace the replicas that may
// lack messages, or when there are none.
func (s *Store) requestReplacement(ctx context.Context) error {
	unlock, err := s.lock(ctx)
	if err != nil {
		return err
	}
	e := s.readEmptyStart()
	if e.IsPending() {
		e.RequestedAt = s.now().UTC()
		err = s.saveEmptyStart(e)
	}
	unlock()
	ctx, cancel := context.WithTimeout(ctx, comparisonTimeout)
	defer cancel()
	for err == nil {
		if e = s.readEmptyStart(); !e.IsPending() || s.readOrders().EmptyStart.allowsReplacement(e, s.now()) {
			return nil
		}
		if stream.Pause(ctx, wakeInterval) != nil {
			err = errors.New("no interest stream can be copied safely from the other nodes: unibusctl cluster status")
		}
	}
	return err
}

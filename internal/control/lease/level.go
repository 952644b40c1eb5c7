package lease

import (
	"context"
	"slices"
	"strconv"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/stream"
)

// levelState is what a View knows about the cluster's storage format level. View.mu guards it.
//
// Only the metadata of the users stream defines the cluster's level. Barriers carry the level of their writer. One with
// a higher level only makes the View read the metadata again, because it may be left over from an aborted upgrade.
//
// Records of a new level are written only after the feed has delivered a barrier of that level. Older builds give up
// their lease at such a barrier, so none of them decides on a record that it cannot read.
type levelState struct {
	inMetadata     stream.Level // level in the stream metadata; barriers are written at this level
	confirmedLevel stream.Level // level of a barrier that the feed has delivered; records are written at this level
	tooOld         error        // why the data must be converted first; nil once it has been
	needsRefresh   bool         // a barrier had a higher level than the metadata
}

// Level returns the storage format level in which this process must write records and stream settings. It never decreases.
func (v *View) Level() stream.Level {
	v.mu.RLock()
	defer v.mu.RUnlock()
	return v.levels.confirmedLevel
}

// observe updates l with the storage format level of a newly delivered barrier record. The caller holds View.mu.
func (l *levelState) observe(written stream.Level) {
	l.needsRefresh = l.needsRefresh || written > l.inMetadata
	if written <= l.inMetadata {
		l.confirmedLevel = max(l.confirmedLevel, written)
	}
}

// refreshStreamLevel rereads the storage format level from the stream metadata if a barrier record has shown a higher level.
// If the request fails, the next barrier triggers a retry.
func (v *View) refreshStreamLevel(ctx context.Context) {
	v.mu.Lock()
	needsRefresh := v.levels.needsRefresh
	v.levels.needsRefresh = false
	v.mu.Unlock()
	if !needsRefresh {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, urgentRequestTimeout)
	defer cancel()
	s, err := v.js.Stream(ctx, usersStream)
	if err != nil {
		return
	}
	if level, err := stream.LevelOf(s.CachedInfo().Config); err == nil {
		v.log.Info("an operator has raised the level of the cluster", "level", level)
		v.setStreamLevel(level)
	}
}

func (v *View) setStreamLevel(level stream.Level) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.levels.inMetadata = max(v.levels.inMetadata, level)
	v.levels.tooOld = nil
}

func (v *View) setTooOld(err error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.levels.tooOld = err
}

// newBootID returns an ID for one run of a process. Its suffix is the newest level that this build supports.
func newBootID() string { return randomHex(8) + "_" + strconv.Itoa(int(stream.NewestLevel)) }

// MaxLevel returns the newest storage format level that the holder's build can read.
func (h Holder) MaxLevel() stream.Level {
	_, level, _ := strings.Cut(h.Boot, "_")
	n, err := strconv.Atoi(level)
	if err != nil {
		return stream.FirstLevel
	}
	return stream.Level(n)
}

// Upgrade describes the progress of a cluster's upgrade to the newest storage format level.
type Upgrade struct {
	Level stream.Level
	Older []string // services of an older release, which would lose their lease at the newest level
	Away  []string // nodes on which a service does not run, or has no lease
}

// Upgrade reports how ready the cluster is for the newest storage format level: which services are too old for it, and
// on which nodes a service has no lease. nodes is the result of [View.Nodes].
func (v *View) Upgrade(nodes []string) Upgrade {
	upgrade := Upgrade{Level: v.Level()}
	hasLease := map[string]bool{}
	for _, h := range v.Holders() {
		hasLease[h.Instance] = true
		if h.MaxLevel() < stream.NewestLevel {
			upgrade.Older = append(upgrade.Older, h.Instance)
		}
	}

	for _, node := range nodes {
		if !hasLease["authcallout-"+node] || !hasLease["membership-"+node] {
			upgrade.Away = append(upgrade.Away, node)
		}
	}
	slices.Sort(upgrade.Away)
	return upgrade
}

// RaiseLevel upgrades the cluster to the newest storage format level, and calls raised for each control-plane stream
// whose settings it changes. It is idempotent, and needs the operator (ops) credentials. The membership service
// upgrades the streams of the rooms' account, BUS, itself when it sees the new level.
func (v *View) RaiseLevel(ctx context.Context, raised func(stream string)) error {
	for _, name := range stream.Names() {
		changed, err := stream.RaiseLevel(ctx, v.js, name, stream.NewestLevel)
		if err != nil {
			return err
		}
		if changed {
			raised(name)
		}
		if name != usersStream {
			continue
		}

		// Now that the users stream is marked, no older build can open the cluster. Before going on, write a barrier
		// record at the new level, which makes every older service drop its lease.
		v.setStreamLevel(stream.NewestLevel)
		if err := v.Barrier(ctx); err != nil {
			return err
		}
		if v.Level() != stream.NewestLevel {
			return bus.E(bus.Unavailable, "the new level is not confirmed yet").WithHint("repeat the command to continue")
		}
	}
	return nil
}

package stream

import (
	"context"
	"errors"
	"maps"
	"math"
	"strconv"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
)

// Level is the storage format in which the services of a cluster write records and stream settings. A build runs at
// every level from OldestRunnableLevel to NewestLevel, and writes at the level of its cluster. So releases can run side
// by side, and any node can be rolled back until an operator raises the level.
//
// Every new record field or value, stream setting and user permission is tied to a new level, which the code that writes
// it checks first. Code that reads the records of older levels is never removed, because raising a level rewrites none.
type Level int

// A released level is frozen: new kinds of stored data need a new one.
const (
	// PreReleaseLevel is the level of the build before the first release, which kept rooms and members in buckets of their own.
	PreReleaseLevel Level = 5
	// FirstLevel is the level of the first release.
	FirstLevel Level = 6
	// Level7 adds single sign-on and access requests. Its room keys bucket keeps only one revision.
	Level7 Level = 7
	// Level8 adds JetStream in rooms, topic permissions and machine users. Its file stream reserves only what it needs.
	Level8 Level = 8
	// Level9 adds job rooms, the retries and discards of dead letters, grants for application accounts, and login tokens.
	Level9 Level = 9
	// Level10 adds the store check's reports and repair orders for streams in application accounts, and a grant's
	// connection limit.
	Level10 Level = 10
	// Level11 adds the login tokens of leaf nodes.
	Level11 Level = 11
	// Level12 adds disabled keys of machine users, the read-stream preset, and account grants in personal invites.
	Level12 Level = 12
	// Level13 adds the decision to keep a secret that a former user knows, and the signing key in a workload's connection tag.
	// The positions of stopped forwarders don't expire, the servers' metadata doesn't list the accounts, and each has a route to itself.
	// A restored room skips the sequence numbers that it may have used, and its stream lists them under SkippedKey. Stream edits are audited.
	// Application accounts can have owners, home users and delegated grants.
	Level13 Level = 13

	// OldestRunnableLevel is the oldest level at which the services run. "cluster convert" raises older data to it.
	OldestRunnableLevel = Level12
	// NewestLevel is the newest level that this build knows. A new cluster starts at it.
	NewestLevel = Level13
)

// levelKey is the stream metadata key that stores the storage level. Its value on the users stream is the level of the
// whole cluster. On any other stream, it only tells which level's settings that stream has.
const levelKey = "unibus-layout"

// Metadata returns the stream metadata that marks a stream as having storage level l. It is nil for FirstLevel.
func (l Level) Metadata() map[string]string {
	if l == FirstLevel {
		return nil
	}
	return map[string]string{levelKey: strconv.Itoa(int(l))}
}

// firstLevelMetadata is the value of levelKey on the users stream at FirstLevel. The first release requires this value, so
// it cannot open a cluster with a later storage level.
const firstLevelMetadata = "2"

// LevelOf returns the storage format level recorded in a stream's metadata. It returns a bus.Conflict error if this
// build doesn't know that level.
func LevelOf(s jetstream.StreamConfig) (Level, error) {
	value := s.Metadata[levelKey]

	// At the first level, the users stream has a special value, and the other streams have none.
	if (s.Name == Name(Users) && value == firstLevelMetadata) || (s.Name != Name(Users) && value == "") {
		return FirstLevel, nil
	}
	if value == "" {
		return PreReleaseLevel, nil
	}

	if l, err := strconv.Atoi(value); err == nil && FirstLevel < Level(l) && Level(l) <= NewestLevel {
		return Level(l), nil
	}
	return 0, bus.E(bus.Conflict, "stream %s has level %q, and this build knows %d to %d", s.Name, value, FirstLevel, NewestLevel).
		WithHint("install the release that the other nodes run")
}

// ClusterLevelIn returns the cluster's storage format level, given the metadata of its users stream. Errors are those of
// LevelOf.
func ClusterLevelIn(usersMetadata map[string]string) (Level, error) {
	return LevelOf(jetstream.StreamConfig{Name: Name(Users), Metadata: usersMetadata})
}

// Check verifies that a control-plane (account CTRL) stream has the configuration defined for its own storage level, and
// that the users stream has a level at which this build runs. The other streams lag behind it while a level is raised.
func Check(got jetstream.StreamConfig) error {
	level, err := LevelOf(got)
	if err != nil {
		return err
	}
	if got.Name == Name(Users) {
		if err := checkRunnable(level); err != nil {
			return err
		}
	}
	return Verify(got, level.Definition(got.Name))
}

func checkRunnable(cluster Level) error {
	if cluster >= OldestRunnableLevel {
		return nil
	}
	return bus.E(bus.Conflict, "the cluster's data has storage format version %d, and this release needs %d or later. "+
		"Copy the data, and then convert it with unibusctl --direct cluster convert", cluster, OldestRunnableLevel).
		WithHint("unibusctl help older-releases")
}

// ClusterLevel returns the cluster's storage format level, as recorded on the users stream. If that stream is lost, it
// uses the highest level of the other streams. If there are no streams, it returns the level for a new cluster. It
// returns a bus.Unavailable error if a lookup fails, and a bus.Conflict error if this build can't run at the level.
func ClusterLevel(ctx context.Context, js jetstream.JetStream) (Level, error) {
	highest := Level(0)
	for _, name := range Names() { // the users stream comes first
		s, err := js.Stream(ctx, name)
		if errors.Is(err, jetstream.ErrStreamNotFound) {
			continue
		}
		if err != nil {
			return 0, bus.E(bus.Unavailable, "waiting for a quorum of servers: stream %s: %w", name, err)
		}

		level, err := LevelOf(s.CachedInfo().Config)
		if err != nil {
			return 0, err
		}
		if name == Name(Users) {
			return level, checkRunnable(level)
		}
		highest = max(highest, level)
	}

	if highest == 0 {
		return NewestLevel, nil
	}
	return highest, checkRunnable(highest)
}

// RaiseLevel upgrades a stream's configuration to the storage format level target, and reports whether the stream had a
// lower level.
func RaiseLevel(ctx context.Context, js jetstream.JetStream, name string, target Level) (raised bool, err error) {
	s, err := js.Stream(ctx, name)
	if err != nil {
		return false, bus.E(bus.Unavailable, "stream %s: %w", name, err).WithHint("unibusctl cluster status")
	}
	current := s.CachedInfo().Config
	level, err := LevelOf(current)
	if err != nil || level >= target {
		return false, err
	}

	next := configAtLevel(current, target)

	// Keep the old size limit if the operator has given the space to another stream.
	if next.MaxBytes > current.MaxBytes && SpaceFor(ctx, js, name) < next.MaxBytes+revokeHeadroom { // leave some of the account's storage free
		next.MaxBytes = current.MaxBytes
	}

	if _, err := js.UpdateStream(ctx, next); err != nil {
		return false, bus.E(bus.Unavailable, "stream %s cannot get the settings of level %d: %w", name, target,
			err).WithHint("repeat the command to continue")
	}
	return true, nil
}

// revokeHeadroom is the account storage, in bytes, that RaiseLevel leaves free, so that RaiseLimits can still enlarge a
// full stream.
const revokeHeadroom = 32 * mib

// MessageOverhead is the overhead in bytes that a server adds to the subject and payload of a message without headers, when it
// checks a stream's size limit.
const MessageOverhead = 30

// SpaceFor returns how many bytes the named stream can reserve: the account's limit per replica, minus what the other
// streams reserve. If a request fails, the space is treated as free, because the servers reject a limit that is too
// high anyway.
func SpaceFor(ctx context.Context, js jetstream.JetStream, name string) int64 {
	account, err := js.AccountInfo(ctx)
	if err != nil || account.Limits.MaxStore < 0 {
		return math.MaxInt64
	}

	free := account.Limits.MaxStore / Replicas
	for s := range js.ListStreams(ctx).Info() {
		if s.Config.Name != name {
			free -= s.Config.MaxBytes
		}
	}
	return free
}

// configAtLevel returns the stream configuration current, upgraded to the storage format level target. Settings that no
// level defines, such as a raised size limit, keep the operator's values.
func configAtLevel(current jetstream.StreamConfig, target Level) jetstream.StreamConfig {
	metadata := maps.Clone(current.Metadata)
	if metadata == nil {
		metadata = map[string]string{}
	}
	maps.Copy(metadata, target.Metadata())
	current.Metadata = metadata

	// Apart from the metadata, only the settings of the room keys stream differ between levels.
	if current.Name == Name(RoomKeys) {
		want := target.Definition(current.Name)
		current.MaxMsgsPerSubject = want.MaxMsgsPerSubject
		if current.MaxBytes == FirstLevel.Definition(current.Name).MaxBytes { // the operator hasn't changed the limit
			current.MaxBytes = want.MaxBytes
		}
	}
	return current
}

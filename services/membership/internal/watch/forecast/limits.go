package forecast

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/lists"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
)

// minListedUsageRatio is the fraction of a per-room or per-user limit that must be in use for the capacity forecast to
// list it, because there may be thousands. maxListedLimits is the most such limits that are listed.
const (
	minListedUsageRatio = 0.25
	maxListedLimits     = 20
)

// The kinds of limits. The name of a limit begins with one.
const (
	limitRooms   = bus.LimitRooms
	limitFiles   = "files"
	limitRecords = "records"
	limitMemory  = "memory"
	limitHidden  = "hidden"
	limitBudget  = "budget"
	limitMember  = "member"
)

var limitKinds = []string{limitRooms, limitFiles, limitRecords, limitMemory, limitHidden, limitBudget, limitMember}

// measureLimits returns every capacity limit with its current usage. It leaves the forecast date (Limit.Full) unset.
func (f *Forecaster) measureLimits(ctx context.Context) (out []bus.Limit) {
	if reserved, capacity := f.cfg.Rooms.Space(ctx); capacity > 0 {
		out = append(out, bus.Limit{ // non-admins may use only part of the space
			Name: limitRooms, What: "the space for durable rooms and files", Used: reserved,
			Limit: int64(record.MemberStorageFraction * float64(capacity)),
			Next:  "unibusctl room list",
		})
	}

	if stored, limit, err := f.cfg.Blobs.Usage(ctx); err == nil {
		out = append(out, bus.Limit{
			Name: limitFiles, What: "the space for files", Used: stored, Limit: limit,
			Next: "unibusctl room list",
		})
	}

	// Add the size limits of the key-value buckets in which unibus keeps its own records.
	for _, health := range change.LastStreamHealth(f.cfg.Store) {
		description := map[string]string{
			stream.Users: "the records of users and rooms", stream.RoomKeys: "the keys of encrypted rooms",
			stream.Handles: "the names of users", stream.Invites: "the invites",
		}[strings.TrimPrefix(health.Stream, "KV_")]
		if description != "" && health.LimitBytes > 0 { // skip the streams that aren't listed above
			out = append(out, bus.Limit{
				Name: limitRecords + " " + health.Stream, What: description, Used: int64(health.Bytes), Limit: int64(record.MemberStorageFraction * float64(health.LimitBytes)),
				Next: fmt.Sprintf("nats --context unibus-ops stream edit %s --max-bytes SIZE", health.Stream),
			})
		}
	}

	for _, n := range f.cfg.Cluster().Nodes {
		if n.Memory.Limit > 0 {
			out = append(out, bus.Limit{
				Name: limitMemory + " " + n.Node, What: "the memory of nats-server on " + n.Node, Used: n.Memory.Used,
				Limit: n.Memory.Limit,
				Next:  "unibusctl room list",
			})
		}
	}

	out = append(out, f.roomAndUserLimits()...)
	slices.SortFunc(out, func(a, b bus.Limit) int { return cmp.Compare(a.Name, b.Name) })
	return out
}

// roomAndUserLimits returns the per-room and per-user limits that are closest to being reached, the fullest first. It
// omits limits below minListedUsageRatio, and returns at most maxListedLimits.
func (f *Forecaster) roomAndUserLimits() []bus.Limit {
	state := f.cfg.View.State()
	high := lists.Filter(append(roomLimits(state), f.userLimits(state)...), func(l bus.Limit) bool { return isWorthListing(l.Used, l.Limit) })
	slices.SortFunc(high, func(a, b bus.Limit) int {
		return cmp.Compare(float64(b.Used)/float64(b.Limit), float64(a.Used)/float64(a.Limit))
	})
	return high[:min(len(high), maxListedLimits)]
}

func isWorthListing(used, limit int64) bool {
	return limit > 0 && float64(used) >= minListedUsageRatio*float64(limit)
}

// roomLimits returns how full each room's list of deleted messages is.
func roomLimits(state access.State) (out []bus.Limit) {
	// Each room has a size-limited list of its deleted ("hidden") messages. Ordinary members may fill only half of it, so
	// report that limit. The rest is for owners.
	const hiddenLimit = bus.MaxDeletedSetBytes / 2

	for _, r := range state.Rooms() {
		out = append(out, bus.Limit{
			Name: limitHidden + " " + string(r.ID), What: fmt.Sprintf("the list of hidden messages of room %s", r.ID),
			Used: int64(len(r.Hidden)), Limit: int64(hiddenLimit),
			Next: bus.Command("unibusctl room show %s", r.ID),
		})
	}
	return out
}

// userLimits returns how close each active user is to their quota, and to the most rooms that they may be in. It
// skips limits that are hardly used, because describing those of all users would take most of the time.
func (f *Forecaster) userLimits(state access.State) (out []bus.Limit) {
	// Count the rooms that each user has created, and the space that is charged to each user's quota (the room's
	// payer). Users can rotate their keys, so both maps are keyed by the newest one.
	roomsCreated := map[bus.UserKey]int64{}
	bytesReserved := map[bus.UserKey]int64{}
	for _, r := range state.Rooms() {
		if r.Exists() {
			roomsCreated[state.NewestKey(r.Creator)]++
		}
		if bytes := r.ReservedBytes(); bytes > 0 {
			bytesReserved[state.Payer(r.ID)] += bytes
		}
	}

	for u := range access.UsersAfter(state, "") {
		if !u.Kind().MayJoinRooms() || !u.ActiveAt(state.Now) {
			continue
		}
		if userAccess, _ := state.Access(u.Key); userAccess != nil && isWorthListing(int64(len(userAccess.Rooms)), record.MaxRoomsPerUser) {
			out = append(out, bus.Limit{
				Name: limitMember + " " + u.Key.NKey(), What: fmt.Sprintf("the rooms in which %s may be", u.Handle),
				Used: int64(len(userAccess.Rooms)), Limit: record.MaxRoomsPerUser,
				Next: bus.Command("unibusctl user show %s", u.Handle),
			})
		}

		usesQuota := roomsCreated[u.Key] > 0 || bytesReserved[u.Key] > 0
		if u.Role == bus.Admin || !usesQuota { // admins have no quota
			continue
		}
		limits := f.cfg.MemberLimits.Times(u.Budget) // Budget is the user's multiple of the default quota; 0 means 1
		raiseCommand := bus.Command("unibusctl user set %s --quota %d", u.Handle, 2*max(u.Budget, 1))
		out = append(out, bus.Limit{
			Name: limitBudget + " rooms " + u.Key.NKey(),
			What: fmt.Sprintf("the rooms that %s may make", u.Handle),
			Used: roomsCreated[u.Key], Limit: limits.Rooms, Next: raiseCommand,
		})
		out = append(out, bus.Limit{
			Name: limitBudget + " space " + u.Key.NKey(),
			What: fmt.Sprintf("the space of the rooms of %s", u.Handle),
			Used: bytesReserved[u.Key], Limit: limits.Reserved, Next: raiseCommand,
		})
	}
	return out
}

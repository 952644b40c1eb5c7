package access

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"unibus.internal/bus"
	rules "unibus.internal/bus/access"
	"unibus.internal/bus/admin"
	"unibus.internal/bus/stream"
	"unibus.internal/cli/unibusctl/internal/bytesize"
	"unibus.internal/cli/unibusctl/internal/term"
)

// This file exports and plans the settings of a room. accesstest.Fields lists those that a file must keep.

// Retention limits what a durable room stores. A missing value is left unchanged in every version
// of the file, because a lower limit deletes messages.
type Retention struct {
	MaxBytes    string `yaml:"max_bytes,omitempty" json:"max_bytes,omitempty"`       // such as 64MiB
	MaxAge      string `yaml:"max_age,omitempty" json:"max_age,omitempty"`           // a duration, or unlimited
	MaxMessages string `yaml:"max_messages,omitempty" json:"max_messages,omitempty"` // a number, or unlimited
	MinAge      string `yaml:"min_age,omitempty" json:"min_age,omitempty"`           // a duration
	PurgeAfter  string `yaml:"purge_after,omitempty" json:"purge_after,omitempty"`   // a duration, or never
	State       *bool  `yaml:"state,omitempty" json:"state,omitempty"`               // a state room; fixed at its creation
	Jobs        *bool  `yaml:"jobs,omitempty" json:"jobs,omitempty"`                 // a job room; cannot be undone
}

// retentionLimit links one retention setting in a file to its field in the record.
type retentionLimit struct {
	name     string
	text     *string
	value    *int64
	zeroWord string // the word for 0, if that means no limit
	parse    func(string) (int64, error)
	format   func(int64) string
}

func retentionLimits(file *Retention, record *bus.Retention) []retentionLimit {
	formatCount := func(n int64) string { return strconv.FormatInt(n, 10) }
	return []retentionLimit{
		{"max_bytes", &file.MaxBytes, &record.MaxBytes, "", parseSize, formatSize},
		{"max_age", &file.MaxAge, &record.MaxAgeSeconds, "unlimited", parseSeconds, formatSeconds},
		{"max_messages", &file.MaxMessages, &record.MaxMessages, "unlimited", parseCount, formatCount},
		{"min_age", &file.MinAge, &record.MinAgeSeconds, "", parseSeconds, formatSeconds},
		{"purge_after", &file.PurgeAfter, &record.ArchivedSeconds, "never", parseSeconds, formatSeconds},
	}
}

func exportRetention(record bus.Retention) *Retention {
	file := new(Retention)
	record = record.WithDefaults()
	for _, l := range retentionLimits(file, &record) {
		*l.text = l.zeroWord
		if *l.value != 0 {
			*l.text = l.format(*l.value)
		}
	}
	if record.State {
		file.State = new(true)
	}
	if record.Jobs {
		file.Jobs = new(true)
	}
	return file
}

// applyTo returns record with its limits overridden by those that are set in r. r may be nil.
func (r *Retention) applyTo(record bus.Retention) (_ bus.Retention, err error) {
	if r == nil {
		return record, nil
	}
	for _, l := range retentionLimits(r, &record) {
		switch {
		case *l.text == "":
		case l.zeroWord != "" && (*l.text == l.zeroWord || *l.text == "0"): // 0 is accepted as in room set
			*l.value = 0
		default:
			if *l.value, err = l.parse(*l.text); err != nil {
				return record, fmt.Errorf("%s: %w", l.name, err)
			}
		}
	}
	if r.State != nil {
		record.State = *r.State
	}
	if r.Jobs != nil {
		record.Jobs = *r.Jobs
	}
	return record, record.Validate()
}

// RetentionChanges describes the differences between two retention settings. deletes reports whether to lowers a limit, which
// may delete messages.
func RetentionChanges(from, to bus.Retention) (changes []string, deletes bool) {
	from = from.WithDefaults()
	to = to.WithDefaults()
	if from.State != to.State {
		changes = append(changes, fmt.Sprintf("state %t instead of %t", to.State, from.State))
	}
	if from.Jobs != to.Jobs {
		changes = append(changes, fmt.Sprintf("jobs %t instead of %t", to.Jobs, from.Jobs))
	}
	before := retentionLimits(exportRetention(from), &from)
	after := retentionLimits(exportRetention(to), &to)
	for i, l := range after {
		if was := before[i]; *was.value != *l.value {
			changes = append(changes, fmt.Sprintf("%s %s instead of %s", l.name, *l.text, *was.text))
			lower := *l.value != 0 && (*was.value == 0 || *l.value < *was.value)
			deletes = deletes || (lower && strings.HasPrefix(l.name, "max_"))
		}
	}
	return changes, deletes
}

func parseSeconds(s string) (int64, error) {
	d, err := bus.ParseSeconds(s)
	return int64(d / time.Second), err
}

func parseCount(s string) (int64, error) {
	n, err := strconv.ParseInt(s, 10, 64)
	if err != nil || n < 1 {
		return 0, fmt.Errorf("%.40q is neither a positive number nor the word unlimited", s)
	}
	return n, nil
}

var sizeUnits = []string{"KiB", "MiB", "GiB"}

func parseSize(s string) (int64, error) {
	n, err := bytesize.Parse(s, bytesize.MaxInJSON)
	if err != nil || n < 1 {
		return 0, fmt.Errorf("%.40q is not a size such as 64MiB", s)
	}
	return n, nil
}

func formatSize(n int64) string {
	unit := ""
	for i := 0; i < len(sizeUnits) && n%1024 == 0; i++ {
		n /= 1024
		unit = sizeUnits[i]
	}
	return fmt.Sprint(n, unit)
}

// exportRoom returns the entry of a room, without its members and hooks.
func (s State) exportRoom(r bus.RoomInfo) Room {
	out := Room{Durable: r.Durable, Encrypted: r.Encrypted, Members: map[bus.Handle]Member{}, Queues: s.exportQueues(r.Room)}
	if r.Description != "" {
		out.Description = new(Text(r.Description))
	}
	if r.Retention != nil {
		out.Retention = exportRetention(*r.Retention)
	}
	if r.RestrictQueues {
		out.RestrictQueues = new(true)
	}
	if to := s.grantTo(r); to != "" {
		out.GrantTo = &to
	}
	return out
}

// grantTo returns the room whose members' requests for access to r are approved automatically. It returns "" if that room is
// archived, because an archived room approves nobody and no access file may name it.
func (s State) grantTo(r bus.RoomInfo) bus.RoomID {
	archived := func(other bus.RoomDetail) bool { return other.Room == r.GrantTo && other.Status != bus.RoomActive }
	if r.GrantTo == "" || slices.ContainsFunc(s.Rooms, archived) {
		return ""
	}
	return r.GrantTo
}

// desiredRetention returns the room's current retention with the limits from the access file applied.
func (p *planner) desiredRetention(have bus.RoomInfo, want Room) bus.Retention {
	p.enter("rooms", have.Room, "retention")
	defer p.enter("rooms", have.Room)
	var current bus.Retention
	if have.Retention != nil {
		current = *have.Retention
	}
	next, err := want.Retention.applyTo(current)
	if err != nil {
		p.addProblem("room %s: retention: %v", have.Room, err)
		return current
	}
	_, exists := p.rooms[have.Room]
	shrinks := exists && next.WithDefaults().MaxBytes < current.WithDefaults().MaxBytes
	switch {
	case exists && next.State != current.State:
		p.addProblem("room %s has state: %t in its retention, which cannot be changed", have.Room, current.State)
	case shrinks && next.State:
		p.addProblem("room %s is a state room (it keeps the latest value per topic), so its retention limits cannot shrink", have.Room)
	case current.Jobs && !next.Jobs:
		p.addProblem("room %s has jobs: true in its retention, which cannot be undone", have.Room)
	case shrinks && next.Jobs:
		p.addProblem("room %s is a job room (it stores jobs for queues), so its retention limits cannot shrink", have.Room)
	case next.Jobs && have.Encrypted:
		p.addProblem("room %s is encrypted, and cannot be a job room", have.Room)
	case next.Jobs && !current.Jobs && !p.checkLevel(stream.Level9, "job room "+string(have.Room)):
	default:
		return next
	}
	return current
}

// planRoomSettings plans the changes to a room's settings. The room must exist or be created by an earlier step.
func (p *planner) planRoomSettings(have bus.RoomInfo, want Room) {
	id := have.Room
	if want.Description != nil && string(*want.Description) != have.Description {
		description, err := bus.ParseDescription(string(*want.Description))
		if err != nil {
			p.addProblem("room %s: %v", id, err)
		}
		p.patchRoom(phaseRooms, id, fmt.Sprintf("describe room %s", id), "", bus.RoomPatch{Description: &description})
		p.setHeadline("set the description of room %s", id)
	}
	p.planRestrictQueues(have, want.RestrictQueues)
	if have.Retention == nil {
		return
	}
	next := p.desiredRetention(have, want)
	changes, deletes := RetentionChanges(*have.Retention, next)
	if len(changes) == 0 {
		return
	}
	what := fmt.Sprintf("change the retention of room %s: %s", id, strings.Join(changes, ", "))
	if deletes {
		what += "; this deletes the messages beyond the new limit"
	}
	p.reservedBytes += max(0, next.WithDefaults().MaxBytes-have.Retention.WithDefaults().MaxBytes)
	p.addStep(phaseRooms, p.nextStreamKey(), what, "", func(ctx context.Context, a admin.Admin) (bus.Change, error) {
		return a.PatchRoom(ctx, id, bus.RoomPatch{Retention: &next})
	})
	p.lastStep().Changes = true
	if deletes || next.Jobs != have.Retention.Jobs {
		p.markIrreversible()
	}
}

// planRestrictQueues plans the change to a room's restrict_queues setting. A nil want leaves the setting unchanged.
func (p *planner) planRestrictQueues(have bus.RoomInfo, want *bool) {
	id := have.Room
	patch := bus.RoomPatch{RestrictQueues: want}
	switch {
	case want == nil && have.RestrictQueues:
		p.addNote("room %s restricts its queue groups, which the file does not say: write restrict_queues: true", id)
	case want == nil, *want == have.RestrictQueues:
	case *want:
		p.patchRoom(phaseRevoke, id, fmt.Sprintf("restrict the queue groups of room %s; its readers reconnect", id),
			bus.Command("unibusctl room set %s --restrict-queues", id), patch)
	default:
		p.patchRoom(phaseMembers, id, fmt.Sprintf("let the readers of room %s join any queue group", id), "", patch)
		p.markWidening(true)
	}
}

func (p *planner) patchRoom(stepPhase phase, id bus.RoomID, what, confirm string, patch bus.RoomPatch) {
	p.addStep(stepPhase, id, what, confirm, func(ctx context.Context, a admin.Admin) (bus.Change, error) {
		return a.PatchRoom(ctx, id, patch)
	})
}

// planGrantTo plans the changes to each room's grant_to setting. It runs after all rooms are planned, because the setting
// names another room.
func (p *planner) planGrantTo() {
	for _, id := range slices.Sorted(maps.Keys(p.file.Rooms)) {
		room, exists := p.rooms[id]
		if !exists {
			continue // the room is not created until it has an owner
		}
		p.enter("rooms", id, "grant_to")
		have := p.grantTo(room.RoomInfo)
		want, stated := settingOrDefault(p.file, p.file.Rooms[id].GrantTo, "")
		if !stated && have != "" {
			p.addNote("room %s lets the members of room %s in, which the file does not say: write grant_to: %s, or grant_to: \"\"",
				id, have, have)
		}
		if !stated || want == have {
			continue
		}
		if have != "" {
			p.patchRoom(phaseRevoke, id, fmt.Sprintf("stop letting the members of room %s into room %s", have, id),
				bus.Command("unibusctl room set %s --grant-to ''", id), bus.RoomPatch{GrantTo: new(bus.RoomID(""))})
			p.setHeadline("stop approving requests for room %s from members of %s", id, have)
		}
		if want != "" && p.mayGrantTo(room, want) {
			p.patchRoom(phaseMembers, id, fmt.Sprintf("let the members of room %s into room %s when they ask", want, id),
				"", bus.RoomPatch{GrantTo: &want})
			p.setHeadline("approve requests for room %s from members of %s", id, want)
			p.markWidening(true)
			p.markOpenGift(rules.Delegation{Room: id, Control: true})
		}
	}
}

// mayGrantTo reports whether room's grant_to setting may name the room to. If not, it records a problem, so that apply does
// not fail halfway.
func (p *planner) mayGrantTo(room bus.RoomDetail, to bus.RoomID) bool {
	other, exists := p.rooms[to]
	_, planned := p.file.Rooms[to]
	switch {
	case room.Encrypted:
		p.addProblem("room %s is encrypted, and cannot have grant_to: only its owners can admit people", room.Room)
	case to == room.Room:
		p.addProblem("room %s: grant_to names the room itself", room.Room)
	case !exists && planned:
		p.awaitsInvitee = true
		p.addNote("%s", term.Reworded(
			"grant_to of room %s waits until room %s exists",
			"grant_to of room %s waits until room %s is there", room.Room, to))
	case other.Status != bus.RoomActive:
		p.addProblem("room %s: grant_to names room %.40q, which is archived or does not exist%s", room.Room, to, p.suggestRoom(to))
	default:
		return true
	}
	return false
}

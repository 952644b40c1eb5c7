package importer

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/change"
	"unibus.internal/cli/unibusctl/term"
)

// Kind is the kind of a document.
type Kind string

// The kinds, in the order in which an import writes them.
const (
	Users   Kind = "users"
	Rooms   Kind = "rooms"
	Members Kind = "members"
)

var kinds = []Kind{Users, Rooms, Members}

// Outcome is what an import does with a document.
type Outcome string

// The outcomes.
const (
	Create   Outcome = "create"
	Revoke   Outcome = "revoke"   // revoked in the other system, but not here
	Already  Outcome = "already"  // the same here
	Kept     Outcome = "kept"     // differs here, and stays as it is
	Skipped  Outcome = "skipped"  // has ended in the other system, and is not created
	Conflict Outcome = "conflict" // the operator has to decide
)

var outcomes = []Outcome{Create, Revoke, Already, Kept, Skipped, Conflict}

// Item is the plan for one document.
type Item struct {
	Kind    Kind    `json:"kind"`
	Name    string  `json:"name"`
	Source  string  `json:"source"` // file:line
	Outcome Outcome `json:"outcome"`
	Detail  string  `json:"detail"`
	Done    bool    `json:"done"` // created or revoked by this run

	user   *change.ImportedUser // at most one of these four is set: the record to write, or the user to revoke
	room   *change.ImportedRoom
	member *member
	revoke bus.UserKey
}

// planner decides what to do with each document. It makes no requests: the same
// state and the same file always give the same plan.
type planner struct {
	here    access.State         // read after a barrier
	refused map[bus.Handle]error // handles that somebody had here, or that an invite names
	there   *Documents

	names    map[bus.UserKey]bus.Handle // handles, from here if the user is known here, else from the file
	gone     map[bus.UserKey]string     // users of the file whom the import leaves out, and the reason
	inDoubt  map[any]bool               // users and rooms in conflict; so is every document that depends on them
	will     map[bus.UserKey]bus.Status // status after the import, of every user
	open     map[bus.RoomID]bool        // every room after the import; true: active, so it takes members
	owners   map[bus.RoomID][]bus.UserKey
	inRooms  map[bus.UserKey]int
	items    []Item
	onlyHere map[Kind][]string
}

// plan decides about all documents, in the order in which they are written.
func (p *planner) plan() {
	p.names, p.gone, p.will = map[bus.UserKey]bus.Handle{}, map[bus.UserKey]string{}, map[bus.UserKey]bus.Status{}
	p.inDoubt = map[any]bool{}
	p.open, p.owners, p.inRooms = map[bus.RoomID]bool{}, map[bus.RoomID][]bus.UserKey{}, map[bus.UserKey]int{}
	for _, u := range p.there.users {
		p.names[u.Key] = u.Handle
	}
	for _, u := range p.here.Users() {
		p.will[u.Key], p.names[u.Key] = u.Status, u.Handle
	}
	for _, r := range p.here.Rooms() {
		p.open[r.ID] = r.Status == bus.RoomActive
	}
	for _, m := range p.here.Memberships() {
		if m.Status == bus.Present && p.open[m.Room] {
			p.inRooms[m.User]++
		}
	}
	for _, m := range p.there.members {
		if !m.removed && m.role == bus.Owner {
			p.owners[m.room] = append(p.owners[m.room], m.user)
		}
	}
	slices.SortFunc(p.there.users, func(x, y user) int { return cmp.Compare(x.Handle, y.Handle) })
	slices.SortFunc(p.there.rooms, func(x, y room) int { return cmp.Compare(x.ID, y.ID) })
	slices.SortFunc(p.there.members, func(x, y member) int {
		return cmp.Or(cmp.Compare(x.room, y.room), cmp.Compare(p.nameOf(x.user), p.nameOf(y.user)))
	})
	for _, u := range p.there.users {
		i := p.user(u)
		if i.Outcome == Conflict {
			delete(p.will, u.Key)
			p.inDoubt[u.Key] = true
		}
		p.add(i, Users, string(u.Handle), u.line)
	}
	for _, r := range p.there.rooms {
		i := p.room(r)
		if i.Outcome == Conflict {
			delete(p.open, r.ID)
			p.inDoubt[r.ID] = true
		}
		p.add(i, Rooms, string(r.ID), r.line)
	}
	for _, m := range p.there.members {
		p.add(p.membership(m), Members, string(m.room)+"/"+p.nameOf(m.user), m.line)
	}
	p.listOnlyHere()
}

// absent returns the conflict of a document that refers to a missing user or
// room.
func (p *planner) absent(what string, id any) Item {
	if p.inDoubt[id] {
		return outcome(Conflict, "%s is in conflict", what)
	}
	return outcome(Conflict, "%s is neither here nor in the file", what)
}

func (p *planner) nameOf(k bus.UserKey) string { return cmp.Or(string(p.names[k]), k.NKey()) }

func (p *planner) add(i Item, kind Kind, name string, line int) {
	i.Kind, i.Name, i.Source = kind, name, fmt.Sprintf("%s:%d", p.there.name, line)
	p.items = append(p.items, i)
}

func outcome(o Outcome, format string, args ...any) Item {
	return Item{Outcome: o, Detail: fmt.Sprintf(format, args...)}
}

func (p *planner) user(u user) Item {
	if p.here.Unreadable(u.Key.Hex()) != nil {
		return outcome(Conflict, "the record here cannot be read: unibusctl user show %s", u.Key)
	}
	if now, _, ok := p.here.User(u.Key); ok {
		return p.knownUser(u, now)
	}
	if err := bus.MayBear(u.Handle, true); err != nil {
		return outcome(Conflict, "%v: write another one into this line", err)
	}
	if owner, _, ok := p.here.UserByHandle(u.Handle); ok && owner.Key != u.Key {
		return outcome(Conflict, "the handle belongs to %s here: write another one into this line", owner.Key)
	}
	if err := p.refused[u.Handle]; err != nil {
		return outcome(Conflict, "%v: write another one into this line", err)
	}
	if u.ExpiresAt != nil && !u.ExpiresAt.After(p.here.Now) && u.Status != bus.Revoked {
		p.gone[u.Key] = "expired there at " + term.Stamp(u.ExpiresAt)
		return outcome(Skipped, "%s", p.gone[u.Key])
	}
	made := u.ImportedUser
	if u.Status == bus.Revoked {
		made.ExpiresAt = nil
	}
	i := outcome(Create, "%s, %s, %s", u.Key, u.Role, u.Status)
	if made.ExpiresAt != nil {
		i.Detail += ", until " + term.Stamp(u.ExpiresAt)
	}
	if u.Role == bus.Admin && !p.there.admins[u.Key] {
		made.Role = bus.Member
		i.Detail = fmt.Sprintf("%s, %s; an admin there, and a member here without --admins %s", u.Key, u.Status, u.Handle)
	}
	i.user = &made
	p.will[u.Key] = u.Status
	return i
}

// knownUser decides about a user whom this cluster knows, or knew. An import
// gives such a user no access. It only revokes the user here if the other system
// has done so.
func (p *planner) knownUser(u user, now bus.User) Item {
	next := p.here.Replacement(u.Key) // whose owner made it themselves, and which is still valid
	admitted := func(o user) bool { return o.Key == next && o.Status != bus.Revoked }
	switch {
	case next != (bus.UserKey{}) && u.Status == bus.Revoked && !slices.ContainsFunc(p.there.users, admitted):
		i := outcome(Revoke, "replaced here by the key %s, revoked there", next)
		i.revoke = u.Key
		return i
	case now.Status == bus.Revoked && u.Status == bus.Revoked:
		return outcome(Already, "revoked")
	case now.Status == bus.Revoked && now.RotatedTo != nil:
		return outcome(Kept, "moved here to the key %s", *now.RotatedTo)
	case now.Status == bus.Revoked:
		return outcome(Kept, "revoked here, which is final; %s there", u.Status)
	case u.Status == bus.Revoked:
		p.will[u.Key] = bus.Revoked
		i := outcome(Revoke, "%s here, revoked there", now.Status)
		i.revoke = u.Key
		return i
	case u.Status == bus.Suspended && now.Status == bus.Active:
		return outcome(Conflict, "suspended there, active here: unibusctl user suspend %s", now.Handle)
	case p.there.admins[u.Key] && now.Role != bus.Admin:
		return outcome(Conflict, "a member here already: unibusctl user set %s --role admin", now.Handle)
	case now.Handle != u.Handle:
		return outcome(Kept, "called %s here", now.Handle)
	case now.Status != u.Status:
		return outcome(Kept, "%s here, %s there", now.Status, u.Status)
	case now.Role == bus.Admin && u.Role != bus.Admin:
		return outcome(Kept, "an admin here")
	case (now.ExpiresAt == nil) != (u.ExpiresAt == nil) || now.ExpiresAt != nil && now.ExpiresAt.Sub(*u.ExpiresAt).Abs() >= time.Second:
		return outcome(Kept, "expires here %s, there %s", expiry(now.ExpiresAt), expiry(u.ExpiresAt))
	}
	return outcome(Already, "%s, %s", now.Role, now.Status)
}

func (p *planner) room(r room) Item {
	if p.here.Unreadable(access.RoomKey(r.ID)) != nil {
		return outcome(Conflict, "the record here cannot be read: unibusctl room show %s", r.ID)
	}
	if now, _, ok := p.here.Room(r.ID); ok {
		return knownRoom(r, now)
	}
	owners := p.owners[r.ID]
	if left := p.gone[r.Creator]; left != "" {
		return outcome(Conflict, "its creator %s %s: write another one into this line", p.nameOf(r.Creator), left)
	}
	if _, known := p.will[r.Creator]; !known {
		return p.absent("its creator "+p.nameOf(r.Creator), r.Creator)
	}
	if r.Encrypted && !r.Archived && !slices.Contains(owners, r.Creator) {
		return outcome(Conflict, "its creator %s has to make its first key, and is not an owner there: write an owner into this line", p.nameOf(r.Creator))
	}
	p.open[r.ID] = !r.Archived
	i := outcome(Create, "made by %s", p.nameOf(r.Creator))
	i.room = &r.ImportedRoom
	for _, w := range []struct {
		is   bool
		word string
	}{{r.Durable, "durable"}, {r.Encrypted, "encrypted"}, {r.Archived, "archived"}, {len(owners) == 0 && !r.Archived, "without an owner: an admin has to name one"}} {
		if w.is {
			i.Detail += ", " + w.word
		}
	}
	return i
}

func knownRoom(r room, now bus.Room) Item {
	switch {
	case now.Status == bus.RoomArchived && r.Archived:
		return outcome(Already, "archived")
	case now.Status == bus.RoomArchived:
		return outcome(Kept, "archived here, which is final")
	case r.Archived:
		return outcome(Conflict, "archived there, active here: unibusctl room archive %s", r.ID)
	case now.Encrypted != r.Encrypted || now.Durable && !r.Durable && now.DurableSince == nil:
		return outcome(Conflict, "durable %v and encrypted %v here, durable %v and encrypted %v there, which cannot be changed", now.Durable, now.Encrypted, r.Durable, r.Encrypted)
	case r.Durable && !now.Durable:
		return outcome(Conflict, "durable there, and not here: unibusctl room set %s --durable", r.ID)
	case r.RestrictQueues && !now.RestrictQueues:
		return outcome(Conflict, "its queue groups are restricted there, and not here: unibusctl room set %s --restrict-queues", r.ID)
	case now.Description != r.Description:
		return outcome(Kept, "has another description here")
	}
	return outcome(Already, "active")
}

func (p *planner) membership(m member) Item {
	if p.here.Unreadable(access.MemberKey(m.room, m.user)) != nil {
		return outcome(Conflict, "the record here cannot be read: unibusctl room members %s --all", m.room)
	}
	now, _, known := p.here.Membership(m.room, m.user)
	status, registered := p.will[m.user]
	open, exists := p.open[m.room]
	left := p.gone[m.user]
	switch {
	case known && now.Status == bus.Present && now.Role == m.role && !m.removed:
		return outcome(Already, "%s", m.role)
	case known && now.Status == bus.Present && m.removed:
		return outcome(Conflict, "removed there, %s here: unibusctl room remove %s %s", now.Role, m.room, p.nameOf(m.user))
	case m.removed:
		return outcome(Skipped, "removed there")
	case left != "":
		return outcome(Skipped, "the user %s", left)
	case !registered:
		return p.absent("the user", m.user)
	case !exists:
		return p.absent("the room", m.room)
	case known && now.Status == bus.Removed:
		return outcome(Kept, "removed here")
	case status == bus.Revoked:
		return outcome(Skipped, "the user is revoked")
	case !open:
		return outcome(Skipped, "the room is archived")
	case known && now.Status == bus.Present:
		return outcome(Conflict, "%s there, %s here: unibusctl room add %s %s --role %s", m.role, now.Role, m.room, p.nameOf(m.user), m.role)
	case p.inRooms[m.user] >= bus.MaxRoomsPerUser:
		return outcome(Conflict, "the user would be in more than %d rooms", bus.MaxRoomsPerUser)
	}
	p.inRooms[m.user]++
	i := outcome(Create, "%s", m.role)
	i.member = &m
	return i
}

func expiry(t *time.Time) string {
	if t == nil {
		return "never"
	}
	return term.Stamp(t)
}

// listOnlyHere lists the active users, rooms and members that are not in the
// file. Either they were created here, or the other system has deleted them. It
// skips a kind of which the file has no documents.
func (p *planner) listOnlyHere() {
	p.onlyHere = map[Kind][]string{Users: {}, Rooms: {}, Members: {}}
	there := map[any]bool{}
	for _, u := range p.there.users {
		there[u.Key] = true
	}
	for _, r := range p.there.rooms {
		there[r.ID] = true
	}
	for _, m := range p.there.members {
		there[m.memberID] = true
	}
	only := func(kind Kind, id any, name string) {
		if p.there.counts()[kind] > 0 && !there[id] {
			p.onlyHere[kind] = append(p.onlyHere[kind], name)
		}
	}
	for _, u := range p.here.Users() {
		if u.Status != bus.Revoked {
			only(Users, u.Key, string(u.Handle))
		}
	}
	for _, r := range p.here.Rooms() {
		if r.Status == bus.RoomActive {
			only(Rooms, r.ID, string(r.ID))
		}
	}
	for _, m := range p.here.Memberships() {
		if u, _, _ := p.here.User(m.User); m.Status == bus.Present && there[m.Room] && u.Status != bus.Revoked {
			only(Members, memberID{m.Room, m.User}, string(m.Room)+"/"+p.nameOf(m.User))
		}
	}
	for _, names := range p.onlyHere {
		slices.Sort(names)
	}
}

// summed counts the outcomes of each kind.
func summed(items []Item) map[Kind]map[Outcome]int {
	out := map[Kind]map[Outcome]int{}
	for _, k := range kinds {
		out[k] = map[Outcome]int{}
		for _, o := range outcomes {
			out[k][o] = 0
		}
	}
	for _, i := range items {
		out[i.Kind][i.Outcome]++
	}
	return out
}

// adminsOf finds the users of --admins. Each must be an active admin in the other
// system.
func (d *Documents) adminsOf(names []string) (map[bus.UserKey]bool, error) {
	admins := map[string]bus.UserKey{}
	var handles []string
	for _, u := range d.users {
		if u.Role == bus.Admin && u.Status == bus.Active {
			admins[string(u.Handle)], admins[u.Key.Hex()], admins[u.Key.NKey()] = u.Key, u.Key, u.Key
			handles = append(handles, string(u.Handle))
		}
	}
	out := map[bus.UserKey]bool{}
	for _, name := range names {
		k, ok := admins[name]
		if !ok {
			slices.Sort(handles)
			return nil, bus.E(bus.Invalid, "--admins %s: nobody of that name is an active admin in %s", term.Quote(name), d.name).
				WithHint("one of: %s", bus.Typed(cmp.Or(strings.Join(handles, ", "), "none")))
		}
		out[k] = true
	}
	return out, nil
}

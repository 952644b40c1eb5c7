package importer

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/wording"
)

// Kind is the type of object that a line of an import file describes: a user, a room or a membership.
type Kind string

// The kinds, in the order in which an import writes them.
const (
	Users   Kind = "users"
	Rooms   Kind = "rooms"
	Members Kind = "members"
)

var kinds = []Kind{Users, Rooms, Members}

// Outcome is what an import does with one line of the import file.
type Outcome string

// The outcomes.
const (
	Create       Outcome = "create"
	Revoke       Outcome = "revoke"   // revoked in the other system, but not here
	Unchanged    Outcome = "already"  // identical in this cluster
	KeptExisting Outcome = "kept"     // differs in this cluster, and is left unchanged
	Skipped      Outcome = "skipped"  // expired or removed in the source system, so not created
	Conflict     Outcome = "conflict" // the operator has to decide
)

var outcomes = []Outcome{Create, Revoke, Unchanged, KeptExisting, Skipped, Conflict}

// Item is the planned action for one line of the import file.
type Item struct {
	Kind    Kind    `json:"kind"`
	Name    string  `json:"name"`
	Source  string  `json:"source" doc:"Where the record is, as FILE:LINE."`
	Outcome Outcome `json:"outcome" doc:"One of create, revoke, already (unibus matches the file), kept (changed in unibus, so left alone), skipped (inactive in the old system) and conflict (see detail)."`
	Detail  string  `json:"detail"`
	Done    bool    `json:"done" doc:"True if this run created or revoked the item."`

	user   *change.ImportedUser // at most one of these four is set: the record to write, or the user to revoke
	room   *change.ImportedRoom
	member *memberDocument
	revoke bus.UserKey
}

// planner decides what an import does with each line of the import file. It makes no requests, so the same state and file
// always yield the same plan.
type planner struct {
	state          access.State         // this cluster's up-to-date state
	refusedHandles map[bus.Handle]error // usernames that were used in this cluster before, or that an invite reserves
	docs           *Documents

	names           map[bus.UserKey]bus.Handle   // usernames by key; this cluster's name wins over the file's
	skippedUsers    map[bus.UserKey]string       // users in the file whom the import leaves out, and the reason
	inConflict      map[any]bool                 // users and rooms in conflict; so is every document that depends on them
	statusAfter     map[bus.UserKey]bus.Status   // each user's status after the import
	roomActiveAfter map[bus.RoomID]bool          // whether each room is active after the import, and so accepts members
	owners          map[bus.RoomID][]bus.UserKey // each room's owners according to the file
	roomCounts      map[bus.UserKey]int          // how many active rooms each user is in, including planned memberships
	items           []Item
	notInSource     map[Kind][]string
}

// plan decides the outcome of every document in the import file, in the order in which they will be written to the cluster.
func (p *planner) plan() {
	p.buildIndexes()

	// Sort the documents by name, so that the plan doesn't depend on their order in the file.
	slices.SortFunc(p.docs.users, func(x, y userDocument) int { return cmp.Compare(x.Handle, y.Handle) })
	slices.SortFunc(p.docs.rooms, func(x, y roomDocument) int { return cmp.Compare(x.ID, y.ID) })
	slices.SortFunc(p.docs.members, func(x, y memberDocument) int {
		return cmp.Or(cmp.Compare(x.room, y.room), cmp.Compare(p.nameOf(x.user), p.nameOf(y.user)))
	})

	// Plan users, then rooms, then members, because each kind depends on the previous ones.
	for _, u := range p.docs.users {
		item := p.planUser(u)
		if item.Outcome == Conflict {
			delete(p.statusAfter, u.Key)
			p.inConflict[u.Key] = true
		}
		p.add(item, Users, string(u.Handle), u.line)
	}
	for _, r := range p.docs.rooms {
		item := p.planRoom(r)
		if item.Outcome == Conflict {
			delete(p.roomActiveAfter, r.ID)
			p.inConflict[r.ID] = true
		}
		p.add(item, Rooms, string(r.ID), r.line)
	}
	for _, m := range p.docs.members {
		p.add(p.planMembership(m), Members, string(m.room)+"/"+p.nameOf(m.user), m.line)
	}

	p.listNotInSource()
}

// buildIndexes fills the planner's lookup tables from the cluster's state and the file.
func (p *planner) buildIndexes() {
	p.names = map[bus.UserKey]bus.Handle{}
	p.skippedUsers = map[bus.UserKey]string{}
	p.statusAfter = map[bus.UserKey]bus.Status{}
	p.inConflict = map[any]bool{}
	p.roomActiveAfter = map[bus.RoomID]bool{}
	p.owners = map[bus.RoomID][]bus.UserKey{}
	p.roomCounts = map[bus.UserKey]int{}

	for _, u := range p.docs.users {
		p.names[u.Key] = u.Handle
	}
	for _, u := range p.state.Users() {
		p.statusAfter[u.Key] = u.Status
		p.names[u.Key] = u.Handle
	}
	for _, r := range p.state.Rooms() {
		p.roomActiveAfter[r.ID] = r.Status == bus.RoomActive
	}
	for _, m := range p.state.Memberships() {
		if m.Status == bus.Present && p.roomActiveAfter[m.Room] {
			p.roomCounts[m.User]++
		}
	}
	for _, m := range p.docs.members {
		if !m.removed && m.role == bus.Owner {
			p.owners[m.room] = append(p.owners[m.room], m.user)
		}
	}
}

// missingDependency returns a Conflict item for a document that refers to a user or room which will not exist after the
// import.
func (p *planner) missingDependency(what string, id any) Item {
	if p.inConflict[id] {
		return newItem(Conflict, "%s is in conflict", what)
	}
	return newItem(Conflict, "%s is neither here nor in the file", what)
}

func (p *planner) nameOf(k bus.UserKey) string { return cmp.Or(string(p.names[k]), k.NKey()) }

func (p *planner) add(item Item, kind Kind, name string, line int) {
	item.Kind = kind
	item.Name = name
	item.Source = fmt.Sprintf("%s:%d", p.docs.name, line)
	p.items = append(p.items, item)
}

func newItem(o Outcome, format string, args ...any) Item {
	return Item{Outcome: o, Detail: fmt.Sprintf(format, args...)}
}

// planUser decides what to do with a user in the import file. A new user is created with the role member, unless the
// user is an admin whom --admins names. In messages, "here" is this cluster and "there" is the source system.
func (p *planner) planUser(u userDocument) Item {
	if p.state.Unreadable(u.Key.Hex()) != nil {
		return newItem(Conflict, "the record here cannot be read: unibusctl user show %s", u.Key)
	}
	if current, _, ok := p.state.User(u.Key); ok {
		return p.planExistingUser(u, current)
	}

	// The user is new, so the username must be available.
	if err := bus.CheckReservedHandle(u.Handle, true /* byOps */); err != nil {
		return newItem(Conflict, "%v: write another one into this line", err)
	}
	if owner, _, ok := p.state.UserByHandle(u.Handle); ok && owner.Key != u.Key {
		return newItem(Conflict, "the handle belongs to %s here: write another one into this line", owner.Key)
	}
	if err := p.refusedHandles[u.Handle]; err != nil { // used here before, or reserved by an invite
		return newItem(Conflict, "%v: write another one into this line", err)
	}

	if u.ExpiresAt != nil && !u.ExpiresAt.After(p.state.Now) && u.Status != bus.Revoked {
		p.skippedUsers[u.Key] = "expired there at " + wording.FormatTime(u.ExpiresAt)
		return newItem(Skipped, "%s", p.skippedUsers[u.Key])
	}

	newUser := u.ImportedUser
	if u.Status == bus.Revoked {
		newUser.ExpiresAt = nil
	}
	item := newItem(Create, "%s, %s, %s", u.Key, u.Role, u.Status)
	if newUser.ExpiresAt != nil {
		item.Detail += ", until " + wording.FormatTime(u.ExpiresAt)
	}

	// An import grants no special role by itself: an admin needs --admins, and an auditor becomes a member.
	if u.Role == bus.Admin && !p.docs.admins[u.Key] {
		newUser.Role = bus.Member
		item.Detail = fmt.Sprintf("%s, %s; an admin there, and a member here without --admins %s",
			u.Key, u.Status, u.Handle)
	}
	if u.Role == bus.Auditor {
		newUser.Role = bus.Member
		item.Detail = fmt.Sprintf("%s, %s; an auditor there, and a member here", u.Key, u.Status)
	}

	item.user = &newUser
	p.statusAfter[u.Key] = u.Status
	return item
}

// planExistingUser plans the import of a user whose key this cluster already has on record. An import never grants such
// a user access. It only revokes the user if the source system has done so. In messages, "here" is this cluster and
// "there" is the source system.
func (p *planner) planExistingUser(u userDocument, current record.User) Item {
	newKey := p.state.Replacement(u.Key) // the valid key to which the user has rotated, if any
	allowsNewKey := func(o userDocument) bool { return o.Key == newKey && o.Status != bus.Revoked }

	switch {
	case newKey != (bus.UserKey{}) && u.Status == bus.Revoked && !slices.ContainsFunc(p.docs.users, allowsNewKey):
		// Revoking the old key also revokes the key that replaced it, unless the file lists that key as valid.
		item := newItem(Revoke, "replaced here by the key %s, revoked there", newKey)
		item.revoke = u.Key
		return item
	case current.Status == bus.Revoked && u.Status == bus.Revoked:
		return newItem(Unchanged, "revoked")
	case current.Status == bus.Revoked && current.RotatedTo != nil:
		return newItem(KeptExisting, "moved here to the key %s", *current.RotatedTo)
	case current.Status == bus.Revoked:
		return newItem(KeptExisting, "revoked here, which is final; %s there", u.Status)
	case u.Status == bus.Revoked:
		p.statusAfter[u.Key] = bus.Revoked
		item := newItem(Revoke, "%s here, revoked there", current.Status)
		item.revoke = u.Key
		return item
	case u.Status == bus.Suspended && current.Status == bus.Active:
		return newItem(Conflict, "suspended there, active here: unibusctl user suspend %s", current.Handle)
	case p.docs.admins[u.Key] && current.Role != bus.Admin:
		return newItem(Conflict, "a member here already: unibusctl user set %s --role admin", current.Handle)
	case current.Handle != u.Handle:
		return newItem(KeptExisting, "called %s here", current.Handle)
	case current.Status != u.Status:
		return newItem(KeptExisting, "%s here, %s there", current.Status, u.Status)
	case current.Role == bus.Admin && u.Role != bus.Admin:
		return newItem(KeptExisting, "an admin here")
	case !isSameExpiry(current.ExpiresAt, u.ExpiresAt):
		return newItem(KeptExisting, "expires here %s, there %s", formatExpiry(current.ExpiresAt), formatExpiry(u.ExpiresAt))
	}
	return newItem(Unchanged, "%s, %s", current.Role, current.Status)
}

// planRoom decides what to do with a room in the import file. In messages, "here" is this cluster and "there" is the
// source system.
func (p *planner) planRoom(r roomDocument) Item {
	if p.state.Unreadable(access.RoomKey(r.ID)) != nil {
		return newItem(Conflict, "the record here cannot be read: unibusctl room show %s", r.ID)
	}
	if current, _, ok := p.state.Room(r.ID); ok {
		return planExistingRoom(r, current)
	}

	// The room is new, so it needs a creator who exists after the import.
	owners := p.owners[r.ID]
	if whySkipped := p.skippedUsers[r.Creator]; whySkipped != "" {
		return newItem(Conflict, "its creator %s %s: write another one into this line", p.nameOf(r.Creator), whySkipped)
	}
	if _, known := p.statusAfter[r.Creator]; !known {
		return p.missingDependency("its creator "+p.nameOf(r.Creator), r.Creator)
	}
	if r.Encrypted && !r.Archived && !slices.Contains(owners, r.Creator) {
		return newItem(Conflict,
			"its creator %s has to make its first key, and is not an owner there: write an owner into this line", p.nameOf(r.Creator))
	}

	p.roomActiveAfter[r.ID] = !r.Archived
	item := newItem(Create, "made by %s", p.nameOf(r.Creator))
	item.room = &r.ImportedRoom
	if r.Durable {
		item.Detail += ", durable"
	}
	if r.Encrypted {
		item.Detail += ", encrypted"
	}
	if r.Archived {
		item.Detail += ", archived"
	} else if len(owners) == 0 {
		item.Detail += ", without an owner: an admin has to name one"
	}
	return item
}

// planExistingRoom compares a room in the import file ("there") with the same room in this cluster ("here"). An import
// never changes an existing room, so a difference that matters is a conflict for the operator to resolve.
func planExistingRoom(r roomDocument, current bus.Room) Item {
	// A plain room can be made durable later, but a room that was created durable can never be used as a plain one.
	wasCreatedDurable := current.Durable && current.DurableSince == nil
	switch {
	case current.Status == bus.RoomArchived && r.Archived:
		return newItem(Unchanged, "archived")
	case current.Status == bus.RoomArchived:
		return newItem(KeptExisting, "archived here, which is final")
	case r.Archived:
		return newItem(Conflict, "archived there, active here: unibusctl room archive %s", r.ID)
	case current.Encrypted != r.Encrypted, wasCreatedDurable && !r.Durable:
		return newItem(Conflict, "durable %v and encrypted %v here, durable %v and encrypted %v there, which cannot be changed",
			current.Durable, current.Encrypted, r.Durable, r.Encrypted)
	case r.Durable && !current.Durable:
		return newItem(Conflict, "durable there, and not here: unibusctl room set %s --durable", r.ID)
	}

	// A setting that allows more access here than in the source system is a conflict.
	for _, d := range current.Settings().Compare(r.Settings()) {
		switch {
		case d.Setting == bus.SettingGrantTo: // exported documents do not have this setting
		case d.IsWider && d.Setting == bus.SettingRestrictQueues:
			return newItem(Conflict, "its queue groups are restricted there, and not here: unibusctl room set %s --restrict-queues", r.ID)
		case d.IsWider:
			return newItem(Conflict, "its %s allows more here than there: unibusctl room show %s", d.Setting, r.ID)
		case d.Setting == bus.SettingDescription:
			return newItem(KeptExisting, "has another description here")
		}
	}
	return newItem(Unchanged, "active")
}

// planMembership decides what to do with a room membership in the import file. In messages, "here" is this cluster and
// "there" is the source system.
func (p *planner) planMembership(m memberDocument) Item {
	if p.state.Unreadable(access.MemberKey(m.room, m.user)) != nil {
		return newItem(Conflict, "the record here cannot be read: unibusctl room members %s --all", m.room)
	}

	current, _, hasRecord := p.state.Membership(m.room, m.user)
	isMemberHere := hasRecord && current.Status == bus.Present
	userStatus, userExists := p.statusAfter[m.user]
	isRoomActive, roomExists := p.roomActiveAfter[m.room]
	whySkipped := p.skippedUsers[m.user]
	switch {
	case isMemberHere && current.Role == m.role && !m.removed:
		return newItem(Unchanged, "%s", m.role)
	case isMemberHere && m.removed:
		return newItem(Conflict, "removed there, %s here: unibusctl room remove %s %s", current.Role, m.room, p.nameOf(m.user))
	case m.removed:
		return newItem(Skipped, "removed there")
	case whySkipped != "":
		return newItem(Skipped, "the user %s", whySkipped)
	case !userExists:
		return p.missingDependency("the user", m.user)
	case !roomExists:
		return p.missingDependency("the room", m.room)
	case hasRecord && current.Status == bus.Removed:
		return newItem(KeptExisting, "removed here")
	case userStatus == bus.Revoked:
		return newItem(Skipped, "the user is revoked")
	case !isRoomActive:
		return newItem(Skipped, "the room is archived")
	case isMemberHere:
		return newItem(Conflict, "%s there, %s here: unibusctl room add %s %s --role %s", m.role, current.Role, m.room,
			p.nameOf(m.user), m.role)
	case p.roomCounts[m.user] >= record.MaxRoomsPerUser:
		return newItem(Conflict, "the user would be in more than %d rooms", record.MaxRoomsPerUser)
	}

	p.roomCounts[m.user]++
	item := newItem(Create, "%s", m.role)
	item.member = &m
	return item
}

// isSameExpiry reports whether two expiries are both nil or less than a second apart.
func isSameExpiry(a, b *time.Time) bool {
	if a == nil || b == nil {
		return a == b
	}
	return a.Sub(*b).Abs() < time.Second
}

func formatExpiry(t *time.Time) string {
	if t == nil {
		return "never"
	}
	return wording.FormatTime(t)
}

// listNotInSource collects in p.notInSource the cluster's active users, rooms and members that the import file lacks. They
// were either created in this cluster or deleted in the source system. It skips any kind for which the file has no lines.
func (p *planner) listNotInSource() {
	p.notInSource = map[Kind][]string{Users: {}, Rooms: {}, Members: {}}
	inSource := map[any]bool{}
	for _, u := range p.docs.users {
		inSource[u.Key] = true
	}
	for _, r := range p.docs.rooms {
		inSource[r.ID] = true
	}
	for _, m := range p.docs.members {
		inSource[m.memberID] = true
	}

	addIfMissing := func(kind Kind, id any, name string) {
		if p.docs.counts()[kind] > 0 && !inSource[id] {
			p.notInSource[kind] = append(p.notInSource[kind], name)
		}
	}
	for _, u := range p.state.Users() {
		if u.Status != bus.Revoked {
			addIfMissing(Users, u.Key, string(u.Handle))
		}
	}
	for _, r := range p.state.Rooms() {
		if r.Status == bus.RoomActive {
			addIfMissing(Rooms, r.ID, string(r.ID))
		}
	}
	for _, m := range p.state.Memberships() {
		// Report a missing member only if the file has the room.
		u, _, _ := p.state.User(m.User)
		if m.Status == bus.Present && inSource[m.Room] && u.Status != bus.Revoked {
			addIfMissing(Members, memberID{m.Room, m.User}, string(m.Room)+"/"+p.nameOf(m.User))
		}
	}

	for _, names := range p.notInSource {
		slices.Sort(names)
	}
}

// countOutcomes counts the items by kind and outcome. The result has an entry for every combination, even if it is 0.
func countOutcomes(items []Item) map[Kind]map[Outcome]int {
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

// resolveAdmins returns the keys of the users named by --admins. Each must be an active admin in the import file.
func (d *Documents) resolveAdmins(names []string) (map[bus.UserKey]bool, error) {
	// An admin can be named by username or by either form of the key.
	keyByName := map[string]bus.UserKey{}
	var usernames []string
	for _, u := range d.users {
		if u.Role == bus.Admin && u.Status == bus.Active {
			keyByName[string(u.Handle)] = u.Key
			keyByName[u.Key.Hex()] = u.Key
			keyByName[u.Key.NKey()] = u.Key
			usernames = append(usernames, string(u.Handle))
		}
	}

	chosen := map[bus.UserKey]bool{}
	for _, name := range names {
		k, ok := keyByName[name]
		if !ok {
			slices.Sort(usernames)
			return nil, bus.E(bus.Invalid, "--admins %s: there is no such active admin in %s", wording.Quote(name), d.name).
				WithHint("choose one of: %s", bus.ShellLiteral(cmp.Or(strings.Join(usernames, ", "), "none")))
		}
		chosen[k] = true
	}
	return chosen, nil
}

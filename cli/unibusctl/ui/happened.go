package ui

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/admin"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/term"
)

const (
	mostEvents = 400       // events on one page
	mostPages  = 20        // pages of the audit log, with 500 records each, that one request reads
	alike      = time.Hour // equal events with less time between them are merged
)

// happening is one event of the audit log page. Words are the parts of its sentence;
// every second one is a name.
type happening struct {
	At    time.Time `json:"at"`    // of the newest repetition
	First time.Time `json:"first"` // of the oldest repetition
	Times int       `json:"times"`
	Is    string    `json:"is"` // change, connect, no (a refusal), down (a node failed) or node (it is back)
	Words []string  `json:"words"`
	Why   string    `json:"why"`
	From  []string  `json:"from"` // addresses
	Next  string    `json:"next"` // the command that helps

	like string // equal for events that can be merged; empty: never merge
	who  string
}

// actions has two phrases for each change in the audit log: one for a change that was
// made, and one for a change that was refused or failed. In them, %a is the actor, %u
// the user who was changed, and %r the room.
var actions = map[string][2]string{
	admin.UserBootstrap:  {"%u is the first admin", "make %u the first admin"},
	admin.UserAdd:        {"%a registered %u", "register %u"},
	admin.UserSet:        {"%a changed %u", "change %u"},
	admin.UserRevoke:     {"%a revoked %u", "revoke %u"},
	admin.UserSuspend:    {"%a suspended %u", "suspend %u"},
	admin.UserResume:     {"%a let %u in again", "let %u in again"},
	admin.UserRotate:     {"%a gave %u another key", "give %u another key"},
	admin.ConnectionKick: {"%a closed connections of %u", "close connections of %u"},
	admin.InviteCreate:   {"%a made an invite", "make an invite"},
	admin.InviteWithdraw: {"%a withdrew an invite", "withdraw an invite"},
	admin.RoomCreate:     {"%a made the room %r", "make the room %r"},
	admin.RoomSet:        {"%a changed the room %r", "change the room %r"},
	admin.RoomArchive:    {"%a closed the room %r for good", "close the room %r"},
	admin.RoomPurge:      {"What the closed room %r had stored was deleted, as its owners have set", "delete what the closed room %r has stored"},
	admin.RoomHide:       {"%a took a message of %r away", "take a message of %r away"},
	admin.MemberSet:      {"%a put %u into %r", "put %u into %r"},
	admin.MemberRemove:   {"%a took %u out of %r", "take %u out of %r"},
	admin.MemberAccept:   {"%u has joined %r", "join %r"},
	admin.MemberShiftEnd: {"The shift of %u in %r has ended", "end the shift of %u in %r"},
	admin.HookCreate:     {"%a made %u", "make a hook in %r"},
	admin.HookRenew:      {"%a gave %u another secret", "renew a hook of %r"},
	admin.HookRevoke:     {"%a revoked %u", "revoke a hook of %r"},
	admin.BackupCreate:   {"A backup was made", "make a backup"},
	"invite.redeem":      {"%u has joined the bus", "join the bus"},
	"room.blob.put":      {"%a stored a file in %r", "store a file in %r"},
	"room.blob.delete":   {"%a deleted a file of %r", "delete a file of %r"},
	"room.rekey":         {"%a gave %r another key", "give %r another key"},
	"room.grant":         {"%a let %u read what was said in %r before", "let %u read what was said in %r before"},
	"user.consent":       {"%a chose whose rooms they join", "choose whose rooms they join"},
}

// refusals has, for each reason why a user could not connect, an explanation and the
// command that helps.
var refusals = map[string][2]string{
	"revoked":   {"their key is revoked, for good", "unibusctl user rotate %s --sign-pub KEY"},
	"suspended": {"they are suspended", "unibusctl user resume %s"},
	"expired":   {"their access has ended", "unibusctl user set %s --expires 90d"},
}

// past is the data of the audit log page.
type past struct {
	Say    string      `json:"say"`
	Since  time.Time   `json:"since"`
	Until  time.Time   `json:"until"`
	Events []happening `json:"events"` // the newest first
	Cut    bool        `json:"cut"`    // there are older events
}

// timeRange is the period that the audit log page shows. A zero end means now.
type span struct{ begin, end time.Time }

// asked parses the filter of the audit log page, WHEN/USER/ROOM. Each part may be empty. WHEN is
// a number of hours until now, or BEGIN~END in seconds since 1970.
func (s *server) asked(at string) (when func() span, user string, room bus.RoomID, err error) {
	parts := append(strings.SplitN(at, "/", 3), "", "")
	if parts[2] != "" {
		room, err = bus.ParseRoomID(parts[2])
	}
	if from, to, both := strings.Cut(parts[0], "~"); both {
		begin, wrong := strconv.ParseInt(from, 10, 64)
		end, wrongToo := strconv.ParseInt(to, 10, 64)
		if wrong != nil || wrongToo != nil || end <= begin {
			return nil, "", "", bus.E(bus.Invalid, "the end is before the beginning")
		}
		return func() span { return span{time.Unix(begin, 0), time.Unix(end, 0)} }, parts[1], room, err
	}
	hours, wrong := strconv.Atoi(cmp.Or(parts[0], "24"))
	if wrong != nil || hours < 1 || hours > 24*365 {
		return nil, "", "", bus.E(bus.Invalid, "since when?")
	}
	return func() span { return span{begin: s.now().Add(-time.Duration(hours) * time.Hour)} }, parts[1], room, err
}

// loadAuditPage returns the audit events of a period, filtered by user and room if they are set. Non-admins see
// only the changes in rooms that they own.
func (s *server) story(ctx context.Context, when span, user string, room bus.RoomID) (any, error) {
	begin, end, now := when.begin.UTC().Truncate(time.Millisecond), when.end, s.now().UTC().Truncate(time.Millisecond)
	if !end.IsZero() && end.Before(now) {
		now = end.UTC()
	} else {
		end = time.Time{}
	}
	q := bus.AuditQuery{Since: begin, Until: end, User: user, Room: room, Limit: 500}
	if !s.talk.admin() {
		records, names, cut, err := s.owned(ctx, q)
		return past{Say: "What was changed in your rooms.", Since: begin, Until: now, Events: tell(records, names), Cut: cut}, err
	}
	users, err := s.API.AllUsers(ctx, bus.UserQuery{})
	if err != nil {
		return nil, err
	}
	names := map[string]string{}
	for _, u := range users {
		if u.Status != bus.Revoked || names[u.NKey] == "" {
			names[u.NKey] = string(u.Handle)
			if u.Hook != "" {
				names[u.NKey] = u.Hook + " (hook)"
			}
		}
	}
	all, back, err := newest(ctx, s.API.Audit, q, now)
	if err != nil {
		return nil, err
	}
	out := past{Since: back, Until: now, Events: tell(all, names), Cut: back.After(begin)}
	if len(out.Events) > mostEvents {
		out.Events, out.Cut = out.Events[:mostEvents], true
		out.Since = out.Events[mostEvents-1].At
	}
	out.Say = headline(out.Events)
	return out, nil
}

// auditOfOwnedRooms returns the newest audit records of the rooms that the user owns, and the names of their
// members. truncated is true if there may be more.
func (s *server) owned(ctx context.Context, q bus.AuditQuery) (all []bus.AuditRecord, names map[string]string, cut bool, err error) {
	var rooms []*room
	s.talk.mu.Lock()
	if s.talk.me != nil {
		for _, g := range s.talk.me.Rooms {
			if r := s.talk.rooms[g.Room]; r != nil && g.Role == bus.Owner && (q.Room == "" || q.Room == g.Room) {
				rooms = append(rooms, r)
			}
		}
	}
	s.talk.mu.Unlock()
	names, q.Newest, cut = map[string]string{}, true, len(rooms) > mostRooms
	for _, r := range rooms[:min(len(rooms), mostRooms)] {
		page, _, err := client.RoomAudit(ctx, s.API, r.ID(), q)
		if err != nil {
			return nil, nil, false, err
		}
		all, cut = append(all, page...), cut || len(page) == q.Limit
		s.talk.meet(ctx, r)
		s.talk.mu.Lock()
		for _, m := range r.people {
			names[m.NKey] = m.Called()
		}
		s.talk.mu.Unlock()
	}
	return slices.DeleteFunc(all, func(r bus.AuditRecord) bool {
		return q.User != "" && !strings.EqualFold(names[r.User], q.User) && !strings.EqualFold(names[r.Actor], q.User)
	}), names, cut, nil
}

// newest reads the audit log backwards from now, or q.Until, to q.Since, or until it has read
// maxAuditPages pages. It returns all records since the time oldest. The API returns the
// oldest records of a query first, so this function queries one span of time after the other,
// each twice as long as the last. If q.User is set, records with that user as actor
// are included.
func newest(ctx context.Context, read func(context.Context, bus.AuditQuery) ([]bus.AuditRecord, string, error), q bus.AuditQuery, now time.Time) (all []bus.AuditRecord, back time.Time, err error) {
	queries := []bus.AuditQuery{q}
	if q.User != "" {
		did := q
		did.Actor, did.User = q.User, ""
		queries = append(queries, did)
	}
	type place struct {
		instance string
		seq      uint64
		index    int
	}
	known := map[place]bool{}
	back = now
	end, pages := q.Until, 0
	for span := 15 * time.Minute; back.After(q.Since) && pages < mostPages; span *= 2 {
		until := back
		if until.Equal(now) {
			until = end // without one there is no upper limit, because the clocks of nodes may be ahead
		}
		if back = back.Add(-span); back.Before(q.Since) {
			back = q.Since
		}
		for _, q := range queries {
			for q.Since, q.Until = back, until; ; pages++ {
				page, next, err := read(ctx, q)
				if err != nil {
					return nil, back, err
				}
				for _, r := range page {
					if at := (place{r.Instance, r.Seq, r.Index}); !known[at] {
						known[at] = true
						all = append(all, r)
					}
				}
				if q.After = next; next == "" {
					break
				}
			}
		}
	}
	return all, back, nil
}

// tell turns audit records into events, the newest first, and merges repetitions.
// names maps nkeys to handles.
func tell(records []bus.AuditRecord, names map[string]string) []happening {
	slices.SortStableFunc(records, func(a, b bus.AuditRecord) int { return a.At.Compare(b.At) })
	events := []happening{}
	newest := map[string]int{} // index of the newest event, by mergeKey
	for _, r := range records {
		e, ok := eventOf(r, names)
		if !ok {
			continue
		}
		if i, before := newest[e.like]; before && e.like != "" && e.At.Sub(events[i].At) < alike {
			e.First, e.Times = events[i].First, e.Times+events[i].Times
			e.Why, e.Next = cmp.Or(events[i].Why, e.Why), cmp.Or(events[i].Next, e.Next)
			e.From = append([]string{}, events[i].From...)
			for _, from := range fromOf(r) {
				if !slices.Contains(e.From, from) && len(e.From) < mostFrom {
					e.From = append(e.From, from)
				}
			}
			events[i].Times = 0 // it is merged into e
		}
		newest[e.like] = len(events)
		events = append(events, e)
	}
	events = slices.DeleteFunc(events, func(e happening) bool { return e.Times == 0 })
	slices.Reverse(events)
	return events
}

// mostFrom is how many addresses an event shows.
const mostFrom = 5

func fromOf(r bus.AuditRecord) []string {
	if r.From == "" {
		return []string{}
	}
	return []string{term.Printable(r.From)}
}

// sentence puts names into a phrase. Every second word of the result is a name.
func sentence(phrase string, names map[byte]string) (words []string) {
	for phrase != "" {
		text, rest, named := strings.Cut(phrase, "%")
		if words = append(words, text); !named {
			break
		}
		words, phrase = append(words, term.Printable(names[rest[0]])), rest[1:]
	}
	return words
}

func eventOf(r bus.AuditRecord, names map[string]string) (happening, bool) {
	called := func(nkey string) string { return cmp.Or(names[nkey], nkey[:min(len(nkey), 12)]) }
	who := called(cmp.Or(r.User, r.Actor))
	e := happening{At: r.At, First: r.At, Times: 1, Is: "change", Why: term.Printable(r.Detail), From: fromOf(r), who: who}
	say := func(phrase string) {
		e.Words = sentence(phrase, map[byte]string{'a': called(r.Actor), 'u': who, 'r': string(r.Room)})
	}
	more := 0 // number of repetitions that the audit log has merged
	if _, err := fmt.Sscanf(r.Detail, "%d more like this", &more); err == nil {
		e.Times, e.Why = more, ""
	}
	words, known := actions[r.Action]
	if !known {
		action := strings.ReplaceAll(r.Action, "%", "")
		words = [2]string{"%a: " + action, "do " + action}
		if r.Room != "" {
			words[1] = "see %r"
		}
	}
	switch {
	case r.Kind == bus.AuditAttempt, r.Action == "user.encryption_key" && r.Result == "ok":
		return e, false // the outcome is reported instead; and every new user publishes a key
	case r.Kind == bus.AuditNode:
		node, why, _ := strings.Cut(term.Printable(r.Detail), ": ")
		e.Is, e.Why, e.Words = "node", why, []string{"", node, " failed"}
		if r.Action == "node.back" {
			e.Words, e.Why = []string{"", strings.TrimSuffix(node, " serves again"), " serves again"}, ""
		} else {
			e.Is = "down"
		}
	case r.Kind == bus.AuditConnect && r.Result == "allow":
		e.Is, e.Why, e.like = "connect", "", "connect "+r.User
		say("%u connected")
	case r.Kind == bus.AuditConnect && names[r.User] == "": // merged, because a client can use any number of keys
		e.Is, e.like, e.Words, e.Why = "no", "strangers", []string{"Somebody with an unknown key was not let in"}, ""
	case r.Kind == bus.AuditConnect:
		e.Is, e.like = "no", "deny "+r.User
		say("%u was not let in")
		if why, known := refusals[r.Detail]; known {
			if e.Why = why[0]; why[1] != "" {
				e.Next = bus.Command(why[1], called(r.User))
			}
		}
	case r.Kind == bus.AuditDenial && r.Action == "api":
		e.Is, e.like = "no", "api "+r.User
		say("%u was refused by the API")
	case r.Kind == bus.AuditDenial || r.Result == "refused" || r.Result == "failed":
		e.Is, e.like = "no", strings.Join([]string{r.Action, r.Actor, r.User, string(r.Room)}, " ")
		say("%a could not " + words[1])
		e.Why = cmp.Or(strings.ReplaceAll(string(r.Code), "_", " "), e.Why)
	default:
		say(words[0])
		switch r.Action {
		case "room.rekey", admin.HookCreate, admin.HookRenew, admin.HookRevoke:
			e.Why = "" // Detail is a hash, or repeats the sentence
		case admin.MemberSet, admin.UserAdd, admin.UserSet, admin.InviteCreate:
			e.Why = strings.NewReplacer("role ", "as ", " handle ", ", called ").Replace(e.Why)
		}
		if r.Action == admin.MemberRemove && r.Actor == r.User {
			say("%u left %r")
		}
		if r.Result == "unproven" {
			e.Why = strings.TrimSpace(e.Why + " not proven on every node")
		}
	}
	return e, true
}

// headline returns the sentence at the top of the audit log page: which users could not
// connect.
func headline(events []happening) string {
	var out []happening
	for _, e := range events {
		if e.Is == "no" && strings.HasPrefix(e.like, "deny ") && !slices.ContainsFunc(out, func(x happening) bool { return x.who == e.who }) {
			out = append(out, e)
		}
	}
	switch len(out) {
	case 0:
		return "Nobody was locked out."
	case 1:
		return out[0].who + " was not let in."
	}
	return number(len(out)) + " were not let in."
}

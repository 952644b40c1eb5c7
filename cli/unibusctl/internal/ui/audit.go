package ui

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/selftest"
	"unibus.internal/internal/control/audit"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/wording"
)

const (
	maxAuditEvents = 400 // events on one page
	maxAuditPages  = 20  // pages of the audit log that one request reads
	auditPageSize  = 500 // records
	maxAuditHours  = 365 * 24
	firstAuditSpan = 15 * time.Minute // see readNewestAudit
	auditKeyLength = 12               // characters of an nkey shown for an unknown user
	mergeWindow    = time.Hour        // equal events with less time between them are merged
)

// auditEvent is one entry on the web UI's audit log page. Words holds the parts of the sentence that describes it, alternating
// between plain text and names.
type auditEvent struct {
	At     time.Time `json:"at"`    // time of the newest repetition
	First  time.Time `json:"first"` // time of the oldest repetition
	Count  int       `json:"times"`
	Kind   string    `json:"is"` // change, connect, no (a denial), typo, down (a node failed) or node (other node events)
	Words  []string  `json:"words"`
	Detail string    `json:"why"`
	From   []string  `json:"from"` // addresses
	Hint   string    `json:"next"` // a command that may help

	mergeKey     string     // equal for events that can be merged; empty: never merge
	deniedUser   string     // who was denied; empty for an unknown key
	notFoundRoom bus.RoomID // the room for which the API returned "not found"
}

// auditPhrases has two phrases for each change in the audit log: one for a change that was
// made, and one for a change that was refused or failed. In them, %a is the actor, %u
// the user who was changed, and %r the room.
var auditPhrases = map[string][2]string{
	audit.UserBootstrap:  {"%u is the first admin", "make %u the first admin"},
	audit.UserAdd:        {"%a registered %u", "register %u"},
	audit.UserSet:        {"%a changed %u", "change %u"},
	audit.UserRevoke:     {"%a revoked %u", "revoke %u"},
	audit.UserSuspend:    {"%a suspended %u", "suspend %u"},
	audit.UserResume:     {"%a resumed %u", "resume %u"},
	audit.UserRotate:     {"%a rotated the key of %u", "rotate the key of %u"},
	audit.ConnectionKick: {"%a closed connections of %u", "close connections of %u"},
	audit.InviteCreate:   {"%a created an invite", "create an invite"},
	audit.InviteWithdraw: {"%a withdrew an invite", "withdraw an invite"},
	audit.InviteRenew:    {"%a gave an invite a new token", "renew an invite"},
	audit.InviteTakeOver: {"%a took over an invite", "take over an invite"},
	audit.InviteReclaim:  {"A rebuilt host has reclaimed the username of %u", "reclaim the username of %u"},
	audit.UserExpire:     {"%u expired after a long absence", "expire %u"},
	audit.RoomCreate:     {"%a created the room %r", "create the room %r"},
	audit.RoomSet:        {"%a changed the room %r", "change the room %r"},
	audit.RoomArchive:    {"%a archived the room %r", "archive the room %r"},
	audit.RoomPurge: {
		"The archived room %r was purged, as its owners configured",
		"purge the archived room %r",
	},
	audit.RoomHide:      {"%a deleted a message in %r", "delete a message in %r"},
	audit.MemberSet:     {"%a added %u to %r", "add %u to %r"},
	audit.MemberRemove:  {"%a removed %u from %r", "remove %u from %r"},
	audit.MemberAccept:  {"%u has joined %r", "join %r"},
	audit.MemberExpire:  {"The temporary membership of %u in %r expired", "end the membership of %u in %r"},
	audit.HookCreate:    {"%a created %u", "create a hook in %r"},
	audit.HookRenew:     {"%a renewed the secret of %u", "renew a hook of %r"},
	audit.HookRevoke:    {"%a revoked %u", "revoke a hook of %r"},
	audit.AccountGrant:  {"%a granted %u an application account", "grant %u an application account"},
	audit.AccountRevoke: {"%a revoked the access of %u to an application account", "end the access of %u to an application account"},
	audit.AccountExpire: {"A grant of %u for an application account expired", "end a grant of %u"},
	audit.TokenCreate:   {"%a created a login token for %u", "create a login token for %u"},
	audit.TokenRevoke:   {"%a revoked a login token of %u", "revoke a login token of %u"},

	audit.TokenRotate:      {"%a rotated a login token of %u", "rotate a login token of %u"},
	audit.HookEndOldSecret: {"%a ended the old secret of %u", "end the old secret of a hook of %r"},
	audit.UserKeepSecrets:  {"%a kept the secrets that %u knows", "keep the secrets that %u knows"},

	audit.IssuerSet:      {"%a set an issuer of workload logins", "set an issuer"},
	audit.IssuerRemove:   {"%a removed an issuer of workload logins", "remove an issuer"},
	"issuer.keys":        {"An issuer of workload logins has new keys", "fetch the keys of an issuer"},
	audit.WorkloadSet:    {"%a gave %u a workload login", "give %u a workload login"},
	audit.WorkloadRevoke: {"%a revoked a workload login of %u", "revoke a workload login of %u"},
	bus.AuditShareAdd:    {"A share between accounts was added", "add a share"},
	bus.AuditShareRemove: {"A share between accounts was removed", "remove a share"},
	"cluster.apply":      {"An operator changed the cluster", "change the cluster"},
	"cluster.stage":      {"An operator copied a change to the nodes", "copy a change to the nodes"},
	"cluster.rollback":   {"An operator rolled back the nodes' files", "roll back the nodes' files"},
	"cluster.rollout":    {"An operator restarted or reloaded a node", "restart or reload a node"},
	"cluster.reload":     {"An operator reloaded the servers", "reload the servers"},
	"cluster.refill":     {"An operator repaired a node", "repair a node"},
	"cluster.recover":    {"An operator recovered a stream from two nodes", "recover a stream from two nodes"},
	"cluster.disk":       {"An operator accepted the disk of a node", "accept the disk of a node"},
	"cluster.forget":     {"An operator removed a dead node", "remove a dead node"},
	"cluster.grow":       {"An operator moved a node to its own machine", "move a node to its own machine"},
	"cluster.pki":        {"An operator replaced certificates", "replace certificates"},
	audit.BackupCreate:   {"A backup was created", "make a backup"},
	"invite.redeem":      {"%u has joined the bus", "join the bus"},
	"room.blob.put":      {"%a uploaded a file to %r", "upload a file to %r"},
	"room.blob.delete":   {"%a deleted a file from %r", "delete a file from %r"},
	"room.rekey":         {"%a rotated the key of %r", "rotate the key of %r"},
	"room.grant":         {"%a let %u read the history of %r", "let %u read the history of %r"},
	"queue.set":          {"%a configured a queue in %r", "configure a queue in %r"},
	"queue.delete":       {"%a deleted a queue in %r", "delete a queue in %r"},
	"queue.pause":        {"%a paused a queue in %r", "pause a queue in %r"},
	"queue.resume":       {"%a resumed a queue in %r", "resume a queue in %r"},
	"queue.purge":        {"%a purged a queue in %r", "purge a queue in %r"},
	"queue.retry":        {"%a retried dead letters in %r", "retry dead letters in %r"},
	"queue.discard":      {"%a discarded dead letters in %r", "discard dead letters in %r"},
	"user.consent":       {"%a changed which room invitations they accept automatically", "change which room invitations they accept automatically"},
}

// auditPage is the data of the audit log page.
type auditPage struct {
	Headline  string       `json:"say"`
	Since     time.Time    `json:"since"`
	Until     time.Time    `json:"until"`
	Events    []auditEvent `json:"events"`    // the newest first
	Deletions []auditEvent `json:"deletions"` // of streams, messages, files and queues
	Truncated bool         `json:"cut"`       // there are older events
}

// timeRange is the period that the audit log page shows. A zero end means now.
type timeRange struct{ begin, end time.Time }

// parseAuditFilter parses the audit log page's filter, WHEN/USER/ROOM/ACCOUNT. Each part may be empty, and further
// parts are for the browser. WHEN is a number of hours until now, or BEGIN~END in Unix seconds. The period is returned
// as a function, because a relative one moves with the clock.
func (s *server) parseAuditFilter(filter string) (period func() timeRange, query bus.AuditQuery, err error) {
	parts := append(strings.Split(filter, "/"), "", "", "") // pad the missing parts
	query.User = parts[1]
	if parts[2] != "" {
		query.Room, err = bus.ParseRoomID(parts[2])
	}
	if parts[3] != "" && err == nil {
		query.Account, err = bus.ParseAppAccount(parts[3])
	}

	if from, to, isAbsolute := strings.Cut(parts[0], "~"); isAbsolute {
		begin, parseErr := strconv.ParseInt(from, 10, 64)
		end, endErr := strconv.ParseInt(to, 10, 64)
		if parseErr != nil || endErr != nil || end <= begin {
			return nil, query, bus.E(bus.Invalid, "the audit log's time range must end after it begins")
		}
		return func() timeRange { return timeRange{time.Unix(begin, 0), time.Unix(end, 0)} }, query, err
	}

	hours, parseErr := strconv.Atoi(cmp.Or(parts[0], "24"))
	if parseErr != nil || hours < 1 || hours > maxAuditHours {
		return nil, query, bus.E(bus.Invalid, "the audit log's time range must be 1 to %d hours", maxAuditHours)
	}
	return func() timeRange { return timeRange{begin: s.now().Add(-time.Duration(hours) * time.Hour)} }, query, err
}

// loadAuditPage loads the web UI's audit log page: the events in period, filtered by q's user, room and account. If
// there are too many, it returns the newest and sets Truncated. The page also has a separate list of deletions and
// purges.
func (s *server) loadAuditPage(ctx context.Context, period timeRange, q bus.AuditQuery) (any, error) {
	// The period's end is needed in two forms: shownUntil for display, and queryUntil for the query. If the period
	// reaches the present, the page shows "until now", but the query has no upper limit.
	begin := period.begin.UTC().Truncate(time.Millisecond)
	queryUntil := period.end
	shownUntil := s.now().UTC().Truncate(time.Millisecond)
	if !queryUntil.IsZero() && queryUntil.Before(shownUntil) {
		shownUntil = queryUntil.UTC()
	} else {
		queryUntil = time.Time{} // no upper limit
	}
	q.Since = begin
	q.Until = queryUntil
	q.Limit = auditPageSize

	// Ordinary users see only the changes in the rooms that they own.
	if !s.manager.isAdminOrAuditor() {
		records, names, truncated, err := s.auditOfOwnedRooms(ctx, q)
		if err != nil {
			return nil, err
		}
		out := auditPage{Headline: "Changes in your rooms", Since: begin, Until: shownUntil, Events: toAuditEvents(records, names), Truncated: truncated}
		out.Deletions, err = s.loadDeletionEvents(ctx, q, records, names)
		return out, err
	}

	users, err := s.API.AllUsers(ctx, bus.UserQuery{})
	if err != nil {
		return nil, err
	}
	names := namesByKey(users)

	// Reading goes backwards in time, and may stop before it gets to begin.
	records, completeSince, err := readNewestAudit(ctx, s.API.Audit, q, shownUntil)
	if err != nil {
		return nil, err
	}
	if q.User == "" && q.Room == "" { // hide the routine steps of unibusctl doctor
		records = slices.DeleteFunc(records, func(r bus.AuditRecord) bool { return selftest.IsRoutine(r.AuditEntry, names[r.User]) })
	}

	out := auditPage{Since: completeSince, Until: shownUntil, Events: toAuditEvents(records, names), Truncated: completeSince.After(begin)}
	if len(out.Events) > maxAuditEvents {
		out.Events = out.Events[:maxAuditEvents]
		out.Truncated = true
		out.Since = out.Events[maxAuditEvents-1].At
	}

	// A request for a room that doesn't exist is shown as a typo, not as a denial.
	if err := s.relabelRoomTypos(ctx, out.Events); err != nil {
		return nil, err
	}
	out.Headline = auditHeadline(out.Events)
	out.Deletions, err = s.loadDeletionEvents(ctx, q, records, names)
	return out, err
}

// namesByKey maps the users' keys to their names, preferring users that aren't revoked.
func namesByKey(users []bus.UserInfo) map[string]string {
	names := map[string]string{}
	for _, u := range users {
		if u.Status == bus.Revoked && names[u.NKey] != "" {
			continue
		}
		names[u.NKey] = string(u.Handle)
		if u.Kind().IsHook() {
			names[u.NKey] = u.Hook + " (hook)"
		}
	}
	return names
}

// auditOfOwnedRooms returns the newest audit records of the rooms that the user owns, and their members' names by nkey.
// truncated is true if there may be more records.
func (s *server) auditOfOwnedRooms(
	ctx context.Context, q bus.AuditQuery) (records []bus.AuditRecord, names map[string]string, truncated bool, err error,
) {
	var rooms []*room
	s.manager.mu.Lock()
	if s.manager.me != nil && q.Account == "" { // room entries are never about an account
		for _, g := range s.manager.me.Rooms {
			isWanted := q.Room == "" || q.Room == g.Room
			if r := s.manager.rooms[g.Room]; r != nil && isWanted && g.Role == bus.Owner {
				rooms = append(rooms, r)
			}
		}
	}
	s.manager.mu.Unlock()

	names = map[string]string{}
	q.Newest = true
	truncated = len(rooms) > maxRoomsQueried
	for _, r := range rooms[:min(len(rooms), maxRoomsQueried)] {
		page, _, err := s.API.RoomAudit(ctx, r.ID(), q)
		if err != nil {
			return nil, nil, false, err
		}
		records = append(records, page...)
		truncated = truncated || len(page) == q.Limit

		s.manager.loadMembers(ctx, r)
		s.manager.mu.Lock()
		for _, m := range r.members {
			names[m.NKey] = m.DisplayName()
		}
		s.manager.mu.Unlock()
	}

	// Filter by user, who can be either the subject or the actor.
	return slices.DeleteFunc(records, func(r bus.AuditRecord) bool {
		return q.User != "" && !strings.EqualFold(names[r.User], q.User) && !strings.EqualFold(names[r.Actor], q.User)
	}), names, truncated, nil
}

// readNewestAudit reads the newest audit records that match q, in no particular order. The result has all records from
// completeSince on. That is q.Since, unless there were too many to read. now is the end of the period. If q.User is
// set, the result has both what that user did and what was done to them.
//
// The API only pages forwards, from old to new. So this reads ever longer spans of time, working backwards: the last 15
// minutes, then the 30 before those, then the 60 before those, and so on. Each span is read in full.
func readNewestAudit(
	ctx context.Context, read func(context.Context, bus.AuditQuery) ([]bus.AuditRecord, string, error), q bus.AuditQuery,
	now time.Time) (records []bus.AuditRecord, completeSince time.Time, err error,
) {
	queries := []bus.AuditQuery{q}
	if q.User != "" {
		byActor := q
		byActor.Actor = q.User
		byActor.User = ""
		queries = append(queries, byActor)
	}

	// The queries can overlap, so records are deduplicated by their position in the log.
	type position struct {
		instance string
		seq      uint64
		index    int
	}
	seen := map[position]bool{}

	completeSince = now
	requestedUntil := q.Until
	extraPages := 0 // the cost limit counts only pages after the first of each query, so quiet spans are free
	for span := firstAuditSpan; completeSince.After(q.Since) && extraPages < maxAuditPages; span *= 2 {
		// This span ends where the previous one began. The very first ends at q.Until instead of now. That may be zero,
		// for no limit, because the nodes' clocks may be ahead.
		spanEnd := completeSince
		if spanEnd.Equal(now) {
			spanEnd = requestedUntil
		}
		completeSince = completeSince.Add(-span)
		if completeSince.Before(q.Since) {
			completeSince = q.Since
		}

		// Read every page of every query for this span.
		for _, spanQuery := range queries {
			spanQuery.Since = completeSince
			spanQuery.Until = spanEnd
			for ; ; extraPages++ {
				page, next, err := read(ctx, spanQuery)
				if err != nil {
					return nil, completeSince, err
				}
				for _, r := range page {
					if key := (position{r.Instance, r.Seq, r.Index}); !seen[key] {
						seen[key] = true
						records = append(records, r)
					}
				}
				if next == "" {
					break
				}
				spanQuery.After = next
			}
		}
	}
	return records, completeSince, nil
}

// toAuditEvents converts audit records to events, newest first, and merges repeats that are less than mergeWindow
// apart. names maps nkeys to usernames. It sorts records in place.
func toAuditEvents(records []bus.AuditRecord, names map[string]string) []auditEvent {
	slices.SortStableFunc(records, func(a, b bus.AuditRecord) int { return a.At.Compare(b.At) })

	events := []auditEvent{}
	latestByMergeKey := map[string]int{} // index into events
	for _, r := range records {
		e, ok := newAuditEvent(r, names)
		if !ok {
			continue
		}

		// Merge the earlier event into this one, which takes its place in the list.
		if i, hasEarlier := latestByMergeKey[e.mergeKey]; hasEarlier && e.mergeKey != "" && e.At.Sub(events[i].At) < mergeWindow {
			e.First = events[i].First
			e.Count += events[i].Count
			e.Detail = cmp.Or(events[i].Detail, e.Detail)
			e.Hint = cmp.Or(events[i].Hint, e.Hint)
			e.From = append([]string{}, events[i].From...)
			for _, from := range sourceAddresses(r) {
				if !slices.Contains(e.From, from) && len(e.From) < maxEventAddresses {
					e.From = append(e.From, from)
				}
			}
			events[i].Count = 0 // merged into e, and removed below
		}
		latestByMergeKey[e.mergeKey] = len(events)
		events = append(events, e)
	}

	events = slices.DeleteFunc(events, func(e auditEvent) bool { return e.Count == 0 })
	slices.Reverse(events)
	return events
}

// maxEventAddresses is how many addresses an event shows.
const maxEventAddresses = 5

func sourceAddresses(r bus.AuditRecord) []string {
	if r.From == "" {
		return []string{}
	}
	return []string{wording.Printable(r.From)}
}

// fillPhrase splits phrase at its placeholders, and replaces each with the entry of names for its letter. The result
// alternates between plain text and names. For example, "%u left %r" gives "", "alice", " left ", "ops".
func fillPhrase(phrase string, names map[byte]string) (words []string) {
	for phrase != "" {
		text, rest, hasPlaceholder := strings.Cut(phrase, "%")
		words = append(words, text)
		if !hasPlaceholder {
			break
		}
		words = append(words, wording.Printable(names[rest[0]]))
		phrase = rest[1:]
	}
	return words
}

// newAuditEvent turns an audit record into a sentence for the web UI, such as "alice added bob to ops". names maps
// nkeys to usernames. It returns false if the record shouldn't be shown.
//
// The main fields of the event are:
//   - Words: the sentence, alternating between plain text and names, as in {"", "n2", " failed"}
//   - Kind: its style. That is "change", "connect", "no" (a denial), "down" (a node failed) or "node" (other node
//     events).
//   - mergeKey: events with the same key are shown as one, with a count
//   - deniedUser: who was denied, if Kind is "no"
func newAuditEvent(r bus.AuditRecord, names map[string]string) (auditEvent, bool) {
	nameOf := func(nkey string) string { return cmp.Or(names[nkey], nkey[:min(len(nkey), auditKeyLength)]) }
	userName := nameOf(cmp.Or(r.User, r.Actor))
	e := auditEvent{
		At: r.At, First: r.At, Count: 1, Kind: "change", Detail: wording.Printable(r.Detail), From: sourceAddresses(r),
		deniedUser: names[cmp.Or(r.User, r.Actor)],
	}

	// In a phrase, %a stands for the actor, %u for the affected user and %r for the room.
	setPhrase := func(phrase string) {
		e.Words = fillPhrase(phrase, map[byte]string{'a': nameOf(r.Actor), 'u': userName, 'r': string(r.Room)})
	}

	// The audit log itself merges some repeats into one record, with a detail such as "7 more like this".
	repeats := 0
	if _, err := fmt.Sscanf(r.Detail, "%d more like this", &repeats); err == nil {
		e.Count = repeats
		e.Detail = ""
	}

	successPhrase, failurePhrase := phrasesOf(r)
	switch {
	case streamRequests[r.Action] != "": // the deletion or purge of an application's stream
		e.describeStreamRequest(r, userName)
	case r.Kind == bus.AuditAttempt, r.Action == "user.encryption_key" && r.Result == "ok":
		return e, false // an attempt's outcome is shown instead, and every new user publishes a key
	case r.Kind == bus.AuditNode:
		e.describeNodeEvent(r)
	case r.Kind == bus.AuditConnect:
		e.describeLogin(r, userName, names)
	// Denied or failed requests.
	case r.Kind == bus.AuditDenial && r.Action == "api":
		e.Kind = "no"
		e.mergeKey = "api " + r.User
		setPhrase("%u was refused by the API")
	case r.Kind == bus.AuditDenial || r.Result == "refused" || r.Result == "failed":
		e.Kind = "no"
		e.mergeKey = strings.Join([]string{r.Action, r.Actor, r.User, string(r.Room)}, " ")
		e.deniedUser = names[r.Actor] // it was the actor who was denied, not the user they tried to change
		if r.Actor == record.DirectActor {
			e.deniedUser = "an operator"
		}
		setPhrase("%a could not " + failurePhrase)
		if r.Code == bus.NotFound && e.deniedUser != "" {
			e.notFoundRoom = r.Room // the caller checks whether this was just a typo
		}
		e.Detail = cmp.Or(strings.ReplaceAll(string(r.Code), "_", " "), e.Detail)
	// A change that succeeded.
	default:
		if r.Action == audit.MemberRemove && r.Actor == r.User {
			successPhrase = "%u left %r"
		}
		setPhrase(successPhrase)
		e.Detail = changeDetail(r, e.Detail)
	}
	return e, true
}

// phrasesOf returns the two phrases of r's action: one for success, such as "%a revoked %u", and one that completes "%a
// could not ...", such as "revoke %u". For an action that isn't in the table, it makes them up.
func phrasesOf(r bus.AuditRecord) (success, failure string) {
	if phrases, known := auditPhrases[r.Action]; known {
		return phrases[0], phrases[1]
	}

	action := strings.ReplaceAll(r.Action, "%", "")
	if r.Room != "" {
		return "%a: " + action, "see %r" // "alice could not see ops"
	}
	return "%a: " + action, "do " + action
}

// changeDetail rewrites the detail of a change that succeeded for display.
func changeDetail(r bus.AuditRecord, detail string) string {
	switch r.Action {
	case "room.rekey", audit.HookCreate, audit.HookRenew, audit.HookRevoke:
		detail = "" // it is a hash, or repeats the sentence
	case audit.MemberSet, audit.UserAdd, audit.UserSet, audit.InviteCreate:
		// "role admin" becomes "as admin", and "handle bob" becomes "called bob".
		detail = strings.NewReplacer("role ", "as ", " handle ", ", called ").Replace(describeAccounts(detail))
	}

	if r.Result == "unproven" {
		return strings.TrimSpace(detail + " not confirmed on all nodes")
	}
	return detail
}

// describeNodeEvent fills in e for something that happened to a node. r's detail has the form "NODE: REASON".
func (e *auditEvent) describeNodeEvent(r bus.AuditRecord) {
	node, reason, _ := strings.Cut(wording.Printable(r.Detail), ": ")
	e.Kind = "node"
	e.Detail = reason

	switch r.Action {
	case "node.back":
		node, _, _ = strings.Cut(node, " ")
		e.Words = []string{"", node, " recovered"}
		e.Detail = ""
	case "node.restarted":
		e.Words = []string{"", node, " restarted its server"}
	case "node.emptied":
		e.Words = []string{"", node, " lost any messages in its single-replica memory streams"}
	default:
		e.Kind = "down"
		e.Words = []string{"", node, " failed"}
	}
}

// describeLogin fills in e for an accepted or rejected login. names maps nkeys to usernames.
func (e *auditEvent) describeLogin(r bus.AuditRecord, userName string, names map[string]string) {
	switch {
	case r.Result == "allow":
		e.Kind = "connect"
		e.mergeKey = "connect " + r.User
		e.Words = fillPhrase("%u connected", map[byte]string{'u': userName})
		e.Detail = ""
	case strings.HasSuffix(r.Detail, "calls itself unibus doctor"):
		e.Kind = "connect"
		e.mergeKey = "doctor"
		e.Words = []string{"A health check tried an unknown key, which was refused"}
		e.Detail = "the client calls itself unibus doctor"
	case names[r.User] == "": // merged, because a client can use any number of keys
		e.Kind = "no" // a denial
		e.mergeKey = "strangers"
		e.Words = []string{"Somebody with an unknown key was denied access"}
		e.Detail = ""
	default:
		e.Kind = "no"
		e.mergeKey = "deny " + r.User
		e.Words = fillPhrase("%u was denied access", map[byte]string{'u': userName})
		e.explainRefusal(userName)
	}
}

// auditHeadline returns the sentence at the top of the audit log page, which says who was denied access in events.
func auditHeadline(events []auditEvent) string {
	denied := map[string]bool{}
	for _, e := range events {
		if e.Kind == "no" { // a denial
			denied[e.deniedUser] = true
		}
	}

	hasUnknownKeys := denied[""] // the empty name stands for unknown keys
	delete(denied, "")
	switch users := slices.Collect(maps.Keys(denied)); {
	case len(users) > 1:
		return strconv.Itoa(len(users)) + " users were denied access."
	case len(users) == 1:
		return users[0] + " was denied access."
	case hasUnknownKeys:
		return "Only unknown keys were denied access."
	}
	return "No user was denied access."
}

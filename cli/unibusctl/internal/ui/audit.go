package ui

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/audit"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/wording"
)

const (
	auditKeyLength = 12        // characters of an nkey shown for an unknown user
	mergeWindow    = time.Hour // equal events with less time between them are merged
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

	// These entries don't record whether the user was a member, or only invited.
	audit.MemberSet:    {"%a gave or offered %u a role in %r", "give %u a role in %r"},
	audit.MemberRemove: {"%a ended the membership or invitation of %u in %r", "remove %u from %r"},

	audit.RoomImport:          {"%a imported the room %r", "import the room %r"},
	audit.AccessRequestCreate: {"%u requested access to %r", "request access to %r"},
	audit.AccessRequestDeny:   {"%a denied the request of %u for %r", "deny the request of %u for %r"},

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

// ownActionPhrases replaces the first of the auditPhrases if the actor is the user who was changed.
var ownActionPhrases = map[string]string{
	audit.MemberRemove:      "%u left or declined to join %r",
	audit.AccessRequestDeny: "%u withdrew their request for %r",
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

// newAuditEvent turns an audit record into a sentence for the web UI, such as "alice suspended bob". names maps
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
		if r.Actor == r.User {
			successPhrase = cmp.Or(ownActionPhrases[r.Action], successPhrase)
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
	verb := strings.TrimPrefix(action, "consumer.")
	if r.Room != "" && slices.Contains([]string{"create", "update", "move", "delete"}, verb) {
		return "%a " + verb + "d a consumer in %r", verb + " a consumer in %r"
	}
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

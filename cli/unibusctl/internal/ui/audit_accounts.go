package ui

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/admin"
	"unibus.internal/cli/unibusctl/internal/term"
)

// streamRequests has the verb of each audited request about a stream of an application account.
var streamRequests = map[string]string{bus.AuditStreamDelete: "delete", bus.AuditStreamPurge: "purge"}

// roomDeletions are the actions that delete data of a room.
var roomDeletions = []string{admin.RoomPurge, admin.RoomHide, "room.blob.delete", "queue.delete", "queue.purge", "queue.discard"}

// loadDeletions returns the deletes and purges for the audit page. For streams it searches q's whole period, because in a busy
// audit log the page's newest events would not reach back to them. For rooms it takes them from the records in read.
func (s *server) loadDeletions(ctx context.Context, q bus.AuditQuery, read []bus.AuditRecord, names map[string]string) ([]auditEvent, error) {
	records := slices.DeleteFunc(slices.Clone(read), func(r bus.AuditRecord) bool { return !slices.Contains(roomDeletions, r.Action) })
	if q.Room == "" && s.manager.mayInspect() {
		ofStreams, _, err := s.API.Audit(ctx, bus.AuditQuery{
			Action: "stream.*", Actor: q.User, Account: q.Account, Since: q.Since, Until: q.Until, Newest: true, Limit: auditPageSize,
		})
		if err != nil {
			return nil, err
		}
		records = append(records, ofStreams...)
	}
	return toAuditEvents(records, names), nil
}

// describeStreamRequest describes a request to delete or purge a stream. It says "asked to", because the
// nodes see the request but not the response.
func (e *auditEvent) describeStreamRequest(r bus.AuditRecord, who string) {
	stream := string(r.Account) + "/" + term.Printable(r.Stream)
	e.Kind = "change"
	e.Detail = strings.TrimPrefix(strings.TrimPrefix(e.Detail, "account "+string(r.Account)+", stream "+term.Printable(r.Stream)), ", ")
	e.mergeKey = strings.Join([]string{r.Action, r.Actor, stream}, " ")
	e.Words = []string{"", cmp.Or(who, "Somebody"), " asked to " + streamRequests[r.Action] + " the stream ", stream}
	if r.Stream == "" { // the entry sums up a flood of requests about many streams
		e.Words = []string{"", cmp.Or(who, "Somebody"), " asked to " + streamRequests[r.Action] + " streams of ", string(r.Account)}
	}
}

// explainRefusal puts the reason of a refused login into words. Its detail has the form "REASON, account NAME, token ID".
func (e *auditEvent) explainRefusal(handle string) {
	reason, login, _ := strings.Cut(e.Detail, ", ")
	if reason == "" { // the entry only counts repetitions
		return
	}
	refusal := bus.ConnectionEvent{Kind: bus.Refusal, Reason: reason, Handle: bus.Handle(handle)}
	for part := range strings.SplitSeq(login, ", ") {
		switch name, value, _ := strings.Cut(part, " "); name {
		case "account":
			refusal.Account = bus.AppAccount(value)
		case "token":
			refusal.Token = value
		}
	}
	explanation := refusal.Explain()
	e.Detail = explanation.Summary
	e.Hint = explanation.Next
	hasWrongSecret := reason == "token" && refusal.Token != ""
	if hasWrongSecret || reason == "token_ended" || reason == "malformed_token" {
		// The usual hint creates a client's token, but the entry does not say whether this one was a leaf node's.
		e.Hint = bus.Command("unibusctl user show %s", handle)
	}
	if login != "" {
		e.Detail += " (" + login + ")"
	}
}

// markMistypedRooms marks the requests for rooms that do not exist as typos, so that they do not count as denials. The API
// also answers "not found" for a room that somebody may not see; such a request stays a denial.
func (s *server) markMistypedRooms(ctx context.Context, events []auditEvent) error {
	if !slices.ContainsFunc(events, func(e auditEvent) bool { return e.unfoundRoom != "" }) {
		return nil
	}
	rooms, err := s.API.AllRooms(ctx, bus.RoomQuery{All: true})
	if err != nil {
		return err
	}
	for i := range events {
		e := &events[i]
		if e.unfoundRoom != "" && !slices.ContainsFunc(rooms, func(r bus.RoomInfo) bool { return r.Room == e.unfoundRoom }) {
			e.Kind = "typo"
			e.Words = []string{"", e.user, " asked for the room ", string(e.unfoundRoom), ", which does not exist"}
			e.Detail = ""
		}
	}
	return nil
}

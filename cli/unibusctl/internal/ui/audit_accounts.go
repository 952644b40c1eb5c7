package ui

import (
	"cmp"
	"context"
	"regexp"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/internal/account/connreport"
	"unibus.internal/internal/control/audit"
	"unibus.internal/internal/wording"
)

// streamRequests maps each audited request about an application account's stream to its verb.
var streamRequests = map[string]string{
	bus.AuditStreamDelete: "delete", bus.AuditStreamPurge: "purge", bus.AuditStreamUpdate: "change",
	bus.AuditStreamConsumerDelete: "delete a consumer of",
}

// roomDeletions are the actions that delete data of a room.
var roomDeletions = []string{audit.RoomPurge, audit.RoomHide, "room.blob.delete", "queue.delete", "queue.purge", "queue.discard"}

var (
	// accountWithTerms matches " account shop:patterns (" in the detail of an invite, and " account shop (" in a service's.
	accountWithTerms = regexp.MustCompile(` account ([\w-]+)(?::patterns)? \(`)
	accountWithMode  = regexp.MustCompile(` account ([\w-]+):([\w-]+)`)
)

// describeAccounts rewords the accounts in the detail of a new invite or user: " account shop:full" becomes ", account
// shop (full)". It drops the name of a private inbox that is only a placeholder.
func describeAccounts(detail string) string {
	detail = accountWithTerms.ReplaceAllString(detail, ", account $1 (")
	detail = accountWithMode.ReplaceAllString(detail, ", account $1 ($2)")
	return strings.ReplaceAll(detail, "private inbox "+bus.PrivateInbox, "private inbox")
}

// describeStreamRequest makes e describe who made a request about a stream. It says "asked to", because the nodes
// see the request but not the response.
func (e *auditEvent) describeStreamRequest(r bus.AuditRecord, who string) {
	stream := string(r.Account) + "/" + wording.Printable(r.Stream)
	e.Kind = "change"

	// Drop the account and stream from the start of the detail, because the sentence names them. Events with the same
	// mergeKey are shown as one.
	e.Detail = strings.TrimPrefix(strings.TrimPrefix(e.Detail, "account "+string(r.Account)+", stream "+wording.Printable(r.Stream)), ", ")
	e.mergeKey = strings.Join([]string{r.Action, r.Actor, stream}, " ")
	if r.Action == bus.AuditStreamUpdate || r.Action == bus.AuditStreamConsumerDelete {
		e.mergeKey += " " + e.Detail // it says which settings, or which consumer
	}

	// Words alternates between plain text and names, as in: alice asked to delete the stream shop/ORDERS.
	e.Words = []string{"", cmp.Or(who, "Somebody"), " asked to " + streamRequests[r.Action] + " the stream ", stream}
	if r.Stream == "" { // the entry sums up a flood of requests about many streams
		e.Words = []string{"", cmp.Or(who, "Somebody"), " asked to " + streamRequests[r.Action] + " streams of ", string(r.Account)}
	}
}

// explainRefusal makes the audit event of a rejected login readable. On entry, e.Detail has the form "REASON, account
// NAME, token ID", where REASON is a code and the rest is optional. It replaces the code with an explanation, and sets
// e.Hint to a command that may help.
func (e *auditEvent) explainRefusal(username string) {
	reason, login, _ := strings.Cut(e.Detail, ", ")
	if reason == "" {
		return // no detail to explain: the event only says how often an earlier one was repeated
	}

	rejection := bus.ConnectionEvent{Kind: bus.Refusal, Reason: reason, Handle: bus.Handle(username)}
	for part := range strings.SplitSeq(login, ", ") {
		switch name, value, _ := strings.Cut(part, " "); name {
		case "account":
			rejection.Account = bus.AppAccount(value)
		case "token":
			rejection.Token = value
		}
	}

	explanation := connreport.Explain(rejection)
	e.Detail = explanation.Summary
	e.Hint = explanation.Next

	// For three reasons, the standard hint is to create a new login token: a known token with the wrong secret, a token
	// that has ended, and a malformed one. But that command creates a client's token, and the rejected one may have
	// been a leaf node's. The entry doesn't say which, so suggest looking at the user instead.
	hasWrongSecret := reason == "token" && rejection.Token != ""
	if hasWrongSecret || reason == "token_ended" || reason == "malformed_token" {
		e.Hint = bus.Command("unibusctl user show %s", username)
	}

	if login != "" {
		e.Detail += " (" + login + ")"
	}
}

// relabelRoomTypos marks requests for nonexistent rooms as typos, so that they don't count as denials. The API also
// returns "not found" for a room that the caller may not see, and such a request remains a denial.
func (s *server) relabelRoomTypos(ctx context.Context, events []auditEvent) error {
	if !slices.ContainsFunc(events, func(e auditEvent) bool { return e.notFoundRoom != "" }) {
		return nil
	}

	rooms, err := s.API.AllRooms(ctx, bus.RoomQuery{All: true})
	if err != nil {
		return err
	}

	for i := range events {
		e := &events[i]
		if e.notFoundRoom != "" && !slices.ContainsFunc(rooms, func(r bus.RoomInfo) bool { return r.Room == e.notFoundRoom }) {
			e.Kind = "typo"

			// Words alternates between plain text and names, starting with text.
			e.Words = []string{"", e.deniedUser, " asked for the room ", string(e.notFoundRoom), ", which does not exist"}
			e.Detail = ""
		}
	}
	return nil
}

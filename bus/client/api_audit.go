package client

import (
	"context"
	"net/http"
	"slices"

	"unibus.internal/bus"
)

// Audit returns one page of the audit log, the oldest records first. next is the value
// of AuditQuery.After for the next page, and empty on the last page. Only admins may
// call it.
func (c *Client) Audit(ctx context.Context, q bus.AuditQuery) (records []bus.AuditRecord, next string, err error) {
	out, err := getJSON[struct {
		Records []bus.AuditRecord
		Next    string
	}](ctx, c, pathOf("/v1/audit").withQuery("user", q.User, "room", q.Room, "action", q.Action, "actor", q.Actor,
		"kind", q.Kind, "result", q.Result, "since", q.Since, "until", q.Until,
		"after", q.After, "limit", q.Limit, "access", q.Access, "newest", q.Newest, "app_account", q.Account))
	return out.Records, out.Next, err
}

// RoomAudit returns one page of a room's audit log, for the owners of the room. Only the time range
// and the paging fields of q apply.
func (c *Client) RoomAudit(
	ctx context.Context, id bus.RoomID, q bus.AuditQuery,
) (records []bus.AuditRecord, next string, err error) {
	out, err := getJSON[struct {
		Records []bus.AuditRecord
		Next    string
	}](ctx, c, roomPath(id).join("/audit").withQuery("since", q.Since, "until", q.Until,
		"after", q.After, "limit", q.Limit, "newest", q.Newest))
	return out.Records, out.Next, err
}

// VerifyAudit asks one node to verify the whole audit log, and returns its report. The report is only as trustworthy as
// that node; unibusctl --direct audit verify does not rely on one. If signers are given, VerifyAudit adds a finding to
// the report for each other key that has signed a checkpoint.
func (c *Client) VerifyAudit(ctx context.Context, signers ...string) (bus.AuditReport, error) {
	out, err := requestJSON[struct{ Report bus.AuditReport }](ctx, c, request{
		method:  http.MethodGet,
		apiPath: pathOf("/v1/audit/verify"), idempotent: true, timeout: bus.AuditVerifyTimeout,
	}, nil)
	for _, s := range out.Report.Signers {
		if len(signers) > 0 && !slices.Contains(signers, s) {
			out.Report.OK = false
			out.Report.Findings = append(out.Report.Findings,
				bus.AuditFinding{Problem: "checkpoints are signed by " + s + ", which is not trusted"})
		}
	}
	return out.Report, err
}

// AuditBlocks returns raw messages of the audit log after a sequence number, oldest first. An empty
// list marks the end. Only admins may call it.
func (c *Client) AuditBlocks(ctx context.Context, after uint64) (bus.AuditBlocks, error) {
	return getJSON[bus.AuditBlocks](ctx, c, pathOf("/v1/audit/blocks").withQuery("after", after))
}

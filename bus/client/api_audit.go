package client

import (
	"context"
	"net/http"
	"slices"

	"unibus.internal/bus"
)

// Audit returns one page of the audit log, oldest first. To get the following page, call it again with q.After set to
// next. On the last page, next is empty. Only admins may call it.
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

// VerifyAudit asks one node to check the whole audit log for tampering, and returns its report. If you pass the
// expected signers, the report also flags any other key that has signed a checkpoint.
//
// A compromised node could falsify the report. To check the log without trusting a node, run "unibusctl --direct audit
// verify".
func (c *Client) VerifyAudit(ctx context.Context, trustedSigners ...string) (bus.AuditReport, error) {
	out, err := requestJSON[struct{ Report bus.AuditReport }](ctx, c, request{
		method:  http.MethodGet,
		apiPath: pathOf("/v1/audit/verify"), idempotent: true, timeout: bus.AuditVerifyTimeout,
	}, nil)

	for _, signer := range out.Report.Signers {
		if len(trustedSigners) > 0 && !slices.Contains(trustedSigners, signer) {
			out.Report.OK = false
			out.Report.Findings = append(out.Report.Findings,
				bus.AuditFinding{Problem: "checkpoints are signed by " + signer + ", which is not trusted"})
		}
	}
	return out.Report, err
}

// AuditBlocks returns raw messages of the audit log after a sequence number, oldest first. An empty
// list marks the end. Only admins may call it.
func (c *Client) AuditBlocks(ctx context.Context, after uint64) (bus.AuditBlocks, error) {
	return getJSON[bus.AuditBlocks](ctx, c, pathOf("/v1/audit/blocks").withQuery("after", after))
}

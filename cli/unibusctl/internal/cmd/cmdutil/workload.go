package cmdutil

import (
	"context"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/internal/control/workload"
)

// workloadBackend executes the commands for issuers and workload logins.
type workloadBackend interface {
	Issuers(ctx context.Context) ([]bus.IssuerInfo, error)
	SetIssuer(ctx context.Context, name bus.IssuerName, s bus.IssuerSettings, replace bool) (bus.Change, error)
	RemoveIssuer(ctx context.Context, name bus.IssuerName) (bus.Change, error)
	WorkloadLogins(ctx context.Context, user string) ([]bus.WorkloadInfo, error)
	FindWorkloadLogins(ctx context.Context, q bus.WorkloadQuery) ([]bus.WorkloadInfo, error)
	SetWorkloadLogin(ctx context.Context, user, name string, r bus.WorkloadRule, replace bool) (bus.Change, error)
	RevokeWorkloadLogin(ctx context.Context, user, name string) (bus.Change, error)
	TestWorkloadToken(ctx context.Context, token string) (bus.WorkloadTest, error)
}

// TestWorkloadToken implements Backend. It runs the same check as the API does, but with this host's clock.
func (d *DirectBackend) TestWorkloadToken(_ context.Context, token string) (bus.WorkloadTest, error) {
	return workload.Explain(d.View.State(), token), nil
}

// CreateWorkloadCommand returns the command that recreates the workload login w.
func CreateWorkloadCommand(w bus.WorkloadInfo) string {
	command := bus.Command("unibusctl workload create %s %s --issuer %s --account %s", w.Handle, w.Name, w.Issuer, w.Account)
	for _, c := range w.RequiredClaims() {
		command += bus.Command(" --claim %s", FormatClaimFlag(c))
	}
	if w.MaxSessionSeconds != 0 {
		command += bus.Command(" --max-session %ds", w.MaxSessionSeconds)
	}
	return command
}

// EscapedComma stands for a comma within a claim. A plain comma separates the values of --claim, as it does for other
// flags, and scripts rely on that.
const EscapedComma = `\,`

// FormatClaimFlag formats c as a value for the --claim flag.
func FormatClaimFlag(c bus.Claim) string { return strings.ReplaceAll(c.String(), ",", EscapedComma) }

package promises

import (
	"slices"
	"strings"
	"testing"
)

// A deliberateBreak is a change that a program written for the baseline must follow.
type deliberateBreak struct {
	step     string   // the upgrade step, in the words of NEWS.md
	findings []string // what the comparisons would report, if they notice the change
}

// deliberateBreaks lists the breaks since the baseline. A finding that no longer occurs fails its comparison.
var deliberateBreaks = []deliberateBreak{
	{"`room admit` with `room approve`", []string{
		"unibusctl: gone: unibusctl room admit",
		`stdout of unibusctl room requests: gone: "ops  cat  writer  Nh  TIME  outage  unibusctl room admit ops cat"`,
	}},
	{"Store sequence numbers in 64 bits", nil},
	{"They ask only at a terminal, so pass `--yes`", nil},
	{"Split a larger access file", nil},
	{"is now that of the file's content", nil},
	{"Narrow the shared subjects, or add `--yes`", nil},
	{"Give those applications their new login tokens", nil},
	{"before you appoint an account owner", nil},
	{"`room refuse` with `room deny`", []string{"unibusctl: gone: unibusctl room refuse"}},
	{"`room hide` with `room delete-message`", []string{"unibusctl: gone: unibusctl room hide"}},
	{"`room call` with `room pager`", []string{"unibusctl: gone: unibusctl room call"}},
	{"`room forwards` with `room forwarders`", []string{
		"unibusctl: gone: unibusctl room forwards",
		"json-output.md: gone: room forwards",
	}},
	{"`local account` with `account`", []string{
		"json-output.md: gone: local prints accounts",
		"json-output.md: gone: local prints added",
		"json-output.md: gone: local prints leaves",
		"json-output.md: gone: local prints limits",
		"json-output.md: gone: local prints removed",
	}},
	{"`local share` with `share`", []string{
		"json-output.md: gone: local prints as",
		"json-output.md: gone: local prints consumer",
		"json-output.md: gone: local prints from",
		"json-output.md: gone: local prints kind",
		"json-output.md: gone: local prints share",
		"json-output.md: gone: local prints shares",
		"json-output.md: gone: local prints stream",
		"json-output.md: gone: local prints subject",
		"json-output.md: gone: local prints to",
	}},
	{"remove `--reject-last-msg-id`", []string{"unibusctl: gone: unibusctl proxy --reject-last-msg-id"}},
	{"`--budget` with `--quota`", []string{"unibusctl: gone: unibusctl user set --budget"}},
	{"`--no-account` with `--no-sso`", []string{"unibusctl: gone: unibusctl user set --no-account"}},
	{"drop `--kv-replicas`", []string{`stdout of unibusctl env: gone: "kv-replicas  N  default"`}},
	{"no longer have the field `implied`", []string{
		"json-output.md: gone: Changes prints implied",
		"json-output.md: gone: Changes prints kind",
		"json-output.md: gone: Changes prints text",
		"openapi.json: gone: POST /v1/rooms/{room}/members/{user}/preview answers 200 with application/json.implied",
		"openapi.json: gone: POST /v1/users/{user}/grants/{account}/preview answers 200 with application/json.implied",
		"unibus.internal/bus: AccessPreview.Implied: removed",
		"unibus.internal/bus: ImpliedAccess: removed",
		"unibus.internal/bus: ImpliedKind: removed",
		"unibus.internal/bus: ImpliedOutlastsGroup: removed",
		"unibus.internal/bus: ImpliedPermanent: removed",
		"unibus.internal/bus: ImpliedPermissions: removed",
		"unibus.internal/bus: ImpliedRole: removed",
		`unibus.internal/bus: gone: AccessPreview.Implied is "implied" in JSON`,
		"unibus.internal/bus: gone: AccessPreview.Implied is always in JSON",
		`unibus.internal/bus: gone: ImpliedAccess.Kind is "kind" in JSON`,
		"unibus.internal/bus: gone: ImpliedAccess.Kind is always in JSON",
		`unibus.internal/bus: gone: ImpliedAccess.Text is "text" in JSON`,
		"unibus.internal/bus: gone: ImpliedAccess.Text is always in JSON",
	}},
	{"delete `RoomOptions.RestrictQueues`, and set `OpenQueues`", []string{
		"unibus.internal/bus: NewRoom.RestrictQueues: removed",
		"unibus.internal/bus: RoomOptions.RestrictQueues: removed",
	}},
	{"check the lists of that type yourself", []string{"unibus.internal/bus: AppAccountLeftovers.HasOnlyEnded: removed"}},
	{"The Go SDK no longer contains the servers' code", []string{
		"unibus.internal/bus: AccountRights.CredentialPermissions: removed",
		"unibus.internal/bus: AccountRights.Includes: removed",
		"unibus.internal/bus: AccountRights.Intersect: removed",
		"unibus.internal/bus: AccountRights.Warnings: removed",
		"unibus.internal/bus: AccountRights.WithOverlaps: removed",
		"unibus.internal/bus: AppShare.ValidateAmong: removed",
		"unibus.internal/bus: ConnectionEvent.Explain: removed",
		"unibus.internal/bus: SSOSettings.AccountsOf: removed",
		"unibus.internal/bus: SSOSettings.LossesOf: removed",
		"unibus.internal/bus: SSOSettings.LossesOfPairs: removed",
		"unibus.internal/bus: SSOSettings.RoomsOf: removed",
		"unibus.internal/bus: SubjectDecision.Remarks: removed",
		"unibus.internal/bus: SubjectPermissions.Decide: removed",
		"unibus.internal/bus: SubjectPermissions.DecideIn: removed",
		"unibus.internal/bus: SubjectPermissions.Leaks: removed",
	}},
	{"`--hooks` is gone", []string{"unibusctl: gone: unibusctl user revoke --hooks"}},
	{"Add `--from now` to the first run", []string{"unibusctl: gone: unibusctl room forward --from is now by default"}},
	{"Pass `--from now` on its first run", []string{"unibusctl: gone: unibusctl room pager --from is now by default"}},
	{"Don't rely on a column being the last", []string{
		`stdout of unibusctl conn list --user cat: ["USER  SERVER  CID  SINCE  ADDRESS  CLIENT  IN  OUT  SUBS"] became ` +
			`["USER  SERVER  CID  SINCE  ADDRESS  CLIENT  IN  OUT  SUBS  TOKEN"]`,
		`stdout of unibusctl user secrets: ["KNOWN TO  STATUS  KIND  SECRET"] became ["KNOWN TO  STATUS  KIND  SECRET  DECISION"]`,
	}},

	// No comparison notices these breaks.
	{"add `--full` to a command that has only a limit", nil},
	{"Add `--role writer` to promote a reader", nil},
	{"raise its user's quota with `unibusctl user set USER --quota N`", nil},
	{"add `--allow-subscribe '_INBOX.>'` to the grant", nil},
	{"For a worker, add `--allow-subscribe '> >'`", nil},
	{"Add `--secrets-out FILE`", nil},
	{"`unibusctl account add NAME --keep-access`", nil},
	{"Add `--rename` or `--merge ACCOUNT` to `migrate plan`", nil},
	{"`unibusctl migrate copy --final` needs `--linked`", nil},
	{"Add `--revoked USER` for each such user, or `--revoked none`", nil},
	{"`unibusctl recovery restore` needs `--old-cluster`", nil},
	{"keep messages below about 1 MiB", nil},
	{"Replace `--durable` with `--jobs` in `room create`", nil},
	{"add `--discard-old-store` to delete the old store first", nil},
	{"put `head -c N |` in front of your command", nil},
	{"Remove the tag `!jetstream` from `server_tags`", nil},
	{"Correct a broken `local.conf` before you restart or resync a node", nil},

	// The baseline's manual calls all piped output stable. The scripts in testdata mark the commands that print sentences.
	{"switch to `--json`", nil},
}

// Whoever upgrades learns from the release notes what to do about each break.
func TestBreaksHaveUpgradeSteps(t *testing.T) {
	news := strings.Join(strings.Fields(today.readFile(t, "NEWS.md")), " ")
	for _, b := range deliberateBreaks {
		if b.step == "" || !strings.Contains(news, b.step) {
			t.Errorf("NEWS.md must name the upgrade step %q", b.step)
		}
	}
}

// wantOnlyDeliberateBreaks fails the test for each problem that deliberateBreaks doesn't list, and for each listed finding that
// isn't among the problems. The findings of a comparison begin with its name.
func wantOnlyDeliberateBreaks(t *testing.T, comparison string, problems []string) {
	t.Helper()
	var listed []string
	for _, b := range deliberateBreaks {
		for _, finding := range b.findings {
			if problem, ok := strings.CutPrefix(finding, comparison+": "); ok {
				listed = append(listed, problem)
			}
		}
	}

	unlisted := without(problems, listed)
	for _, problem := range unlisted {
		t.Errorf("%s: %s", comparison, problem)
	}
	if len(unlisted) > 0 {
		t.Logf("programs written for %s rely on this. If the break is deliberate, list it with its upgrade step in breaks_test.go", baseline)
	}

	for _, problem := range listed {
		if !slices.Contains(problems, problem) {
			t.Errorf("breaks_test.go lists %q, which doesn't occur: remove it", comparison+": "+problem)
		}
	}
}

// wantPromisesKept compares the facts of the baseline with today's, and accepts only deliberate breaks.
func wantPromisesKept(t *testing.T, comparison string, old, now facts) {
	t.Helper()
	requireFacts(t, old)
	wantOnlyDeliberateBreaks(t, comparison, brokenPromises(old, now))
}

package cli

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// unibusctl makes sentences of what the nodes say about a change, by patterns. They must match what the nodes really send.
func TestChangesOfNodesReadAsSentences(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	script := findScript(t)
	w := team.Start(t, cluster.Options{})
	w.SetAccounts("shop")
	admin := w.Admin.SeedFile(t)
	bob := w.RegisterViaAPI(t, "bob", bus.Member).SeedFile(t)
	keys := filepath.Join(t.TempDir(), "keys.json")
	const keySet = `{"keys":[{"kty":"EC","crv":"P-256","kid":"one",` +
		`"x":"f83OJ3D2xF1Bg8vub9tLe1gHMzV76e8Tus9uPHvRVEU","y":"x_FEzRu9m36HLN_tue659LNpXW6pCyStikYjKIWI5a0"}]}`
	if err := os.WriteFile(keys, []byte(keySet), 0o600); err != nil {
		t.Fatal(err)
	}
	newKey := func() string { return team.NewPerson(t, "dan").Key().NKey() }

	// says runs a line once for each sentence.
	says := func(identity, line string, sentences ...string) {
		t.Helper()
		for _, sentence := range sentences {
			screen, code := runAtTerminal(w.Cluster, script, identity, line+" --yes")
			pattern := `(?m)^` + strings.ReplaceAll(regexp.QuoteMeta(sentence), " ", `\s+`)
			if code != 0 || !regexp.MustCompile(pattern).MatchString(screen) {
				t.Errorf("%s: exit code %d, want %q:\n%s", line, code, sentence, screen)
			}
		}
	}
	firstKey := newKey()
	says(admin, "user add dan --machine "+firstKey, "Added user dan as member")
	says(admin, "user suspend dan", "Suspended dan", "No change: dan is already suspended")
	says(admin, "user resume dan", "Resumed dan", "No change: dan is already active")
	says(admin, "user set dan --expires 30d", "Updated user dan: member until")
	says(admin, "user set dan --expires never", "Updated user dan: member, no expiry", "No change: dan already has these settings")
	says(admin, "user rotate "+firstKey+" --sign-pub "+newKey(), "Gave dan the new key", "No change: dan already has the new key")
	says(admin, "conn kick dan", "Closed 0 connections of dan")

	says(admin, "room create log --durable", "Created durable room log")
	says(admin, "room set log --description news", "Updated room log", "No change: room log already has these settings")
	says(admin, "room add log dan", "dan is now writer in room log", "No change: dan is already writer in room log")
	says(admin, "room remove log dan", "Removed dan from room log", "No change: dan is not in room log")
	says(admin, "pub log hello", "Stored message #1")
	says(admin, "room delete-message log 1", "Deleted message 1", "No change: message 1 of room log is already deleted")
	says(admin, "hook create log backup", "")
	says(admin, "hook revoke log backup", "Revoked hook backup", "No change: hook backup of room log is already revoked")
	says(bob, "room request log --for 1h --why outage", "Requested 1h")
	says(admin, "room deny log bob", "Closed the request of bob for room log")
	says(bob, "room create own", "Created plain room own")
	says(bob, "room add own admin", "Invited admin to room own as writer; they have to accept", "No change: admin is already invited")
	says(admin, "room archive log", "Archived room log", "No change: room log is already archived")

	says(admin, "account grant shop dan", "Granted account shop", "No change: dan already has account shop")
	says(admin, bus.Command("issuer add ci https://ci.example --keys %s", keys), "Added issuer ci")
	says(admin, bus.Command("issuer set ci --keys %s", keys), "No change: issuer ci")
	says(admin, "workload create dan main --issuer ci --account shop --claim sub=main", "Created workload login", "No change: workload login")
	says(admin, "workload revoke dan main", "Revoked workload login", "No change: workload login")
	says(admin, "issuer remove ci", "Removed issuer ci", "No change: issuer ci is already removed")
	says(admin, "account revoke shop dan", "Ended the access of dan to account shop", "No change: dan has no access to account shop")
	says(admin, "user revoke dan", "Revoked dan", "No change: dan is already revoked")
}

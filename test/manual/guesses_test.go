package manual

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

const guessScene = `set -e
unibusctl room create builds --jobs
unibusctl room create alerts --durable
unibusctl room create fleet --durable
unibusctl room create old && unibusctl room archive old --yes
unibusctl queue create builds resize
unibusctl credential create web-1 --room fleet --publish 'status.{handle}.>' --subscribe 'cmd.{handle}.>' --out web-1.credential
unibusctl invite create dave --room builds --room alerts --room fleet
unibusctl invite create --uses 400 --handles 'web-*' --room fleet
unibusctl account grant shop admin
unibusctl token create --account shop
echo '{"status":"firing","alerts":[{"status":"firing","labels":{"alertname":"DiskFull"}}]}' >alert.json
url=$(unibusctl hook create alerts --name am --json | jq -r .url)
curl -fsS --cacert pki/client-ca.crt -H 'Content-Type: application/json' -d @alert.json "$url"
until unibusctl alert list | grep DiskFull; do :; done
`

// What newcomers type either works, or gets a hint at the right command; and completion knows what they name.
func TestFirstGuesses(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s := startSession(t, &page{name: "guesses", hasCluster: true, accounts: []string{"shop"}})
	s.want(s.runLine("admin", guessScene), 0, "")
	t.Run("completion", func(t *testing.T) { checkNames(t, s) })
	startInTerminal(t, s.shell(t.Context(), "admin", "unibusctl reply builds slow --exec 'sleep 30' --concurrency 50"))

	for _, guess := range []struct {
		line string
		code int
		want string
	}{
		{"HOME=/none XDG_CONFIG_HOME= unibusctl status", 2, "unibusctl join, with the line of your invite; unibusctl local up"},
		{`UNIBUS_IDENTITY="$(cat admin.nk)" unibusctl pub builds hi`, 1, "For a key in a variable, see: unibusctl help ci"},
		{"UNIBUS_IDENTITY=<(cat admin.nk) unibusctl pub builds hi", 1, "To pipe in a credential, use --profile"},
		{`UNIBUS_CA="$(cat pki/client-ca.crt)" unibusctl whoami`, 0, "admin"},
		{"unibusctl serviceaccount create ci --room builds", 0, "ubc_"},
		{"unibusctl invite create ci --machine", 2, "Try: unibusctl credential create --help"},
		{"unibusctl fleet list", 2, "user list --machines"},
		{"unibusctl kv put config x on", 2, "a state room keeps values by topic"},
		{"unibusctl diff", 2, "Try: unibusctl apply --help"},
		{"unibusctl top", 2, "Try: unibusctl status --watch"},
		{"unibusctl local logs", 2, "n1/log/"},
		{"unibusctl alert ack DiskFull --comment mine", 2, "Try: unibusctl pub --help"},
		{"unibusctl alert ack DiskFul", 1, "Try: unibusctl alert list"},
		{"unibusctl alert ack DiskFull", 0, "DiskFull"},
		{"unibusctl alert unack diskfull", 0, "DiskFull"},
		{"unibusctl pub builds resize cat.jpg", 2, "Try: unibusctl pub builds --topic resize cat.jpg"},
		{"unibusctl acl can-i web-1 publish fleet status.web-1.load", 0, "yes: writer of room fleet"},
		{"unibusctl acl can-i web-1 publish fleet status.web-2.load", 1, "no: writer of room fleet"},
		{"unibusctl acl can-i web-1 subscribe fleet 'cmd.web-1.>'", 0, "yes"},
		{"unibusctl acl can-i web-1 subscribe fleet 'cmd.>'", 1, "no"},
		{"unibusctl acl can-i web-1 publish builds x", 1, "not a member of room builds"},
		{"unibusctl acl can-i web-1 subscribe 'room.fleet.*.cmd.web-1.x'", 1, "may subscribe to feed.fleet.*.cmd.web-1.x"},
		{"unibusctl request builds slow --timeout 1s", 3, "wait longer with --timeout"},
		{"unibusctl request fleet cmd.all --all --sort", 2, "pipe them through sort"},
		{"script -qec 'stty cols 80; unibusctl invite list' /dev/null", 0, "ID                STATUS  USER"},
		{"unibusctl room create old", 1, "Try: choose another name"},
		{"unibusctl status --watch --help", 0, "--watch"},
		{"unibusctl queue list --watch --help", 0, "--watch"},
		{"unibusctl queue dlq builds resize", 0, ""},
		{"unibusctl queue peek builds resize", 0, ""},
		{"unibusctl consumer list builds", 0, "resize"},
		{"unibusctl room delete-message builds 7 8", 2, "one message at a time"},
	} {
		var r cluster.Result
		cluster.WaitReady(t, time.Minute, "the responder", func() error {
			if r = s.runLine("admin", guess.line); strings.Contains(r.Stderr, "no responders") {
				return errors.New(r.Stderr)
			}
			return nil
		})
		if r.Code != guess.code || !strings.Contains(r.Stdout+r.Stderr, guess.want) {
			t.Errorf("%s: want exit code %d and %q: %+v", guess.line, guess.code, guess.want, r)
		}
	}
}

func checkNames(t *testing.T, s *session) {
	idOf := func(list string) string {
		return strings.TrimSpace(s.runLine("admin", "unibusctl "+list+" list --json | jq -r '."+list+"s[0].id'").Stdout)
	}
	for words, want := range map[string]string{
		"queue dead builds": "resize", "alert ack alerts": "DiskFull", "invite withdraw": idOf("invite"), "token revoke": idOf("token"),
		"account grant": "shop", "token create --account": "shop", "--profile": "admin", "credential create ci --room": "builds",
	} {
		r := s.runLine("admin", "unibusctl --timeout 30s "+words+" '' --generate-bash-completion")
		if want == "" || !slices.Contains(strings.Fields(r.Stdout), want) {
			t.Errorf("%s does not propose %q: %+v", words, want, r)
		}
	}
}

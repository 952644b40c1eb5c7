package promises

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// The baseline's unibusctl works with today's cluster, and today's prints the same JSON
// fields and ends with the same exit codes. Each runs this script, with its own names in
// place of %, and the last value that was printed in a field in place of {FIELD}. A line
// ends with its exit code if that is not 0.
const script = `
identity new --out %-bob.nk
identity show %-bob.nk
user add --handle %-bob --sign-pub {sign_pub}
user add --handle %-bob --sign-pub {sign_pub} # 1
user set %-bob --role admin --dry-run
user set %-bob --role admin
user suspend %-bob
user resume %-bob
user show %-bob
user list
whoami
whoami --identity %-bob.nk
invite create --handle %-zoe --room ops:writer
invite withdraw {id}
invite list
invite withdraw 0123456789abcdef # 1
room create %-room --durable --description what
room add %-room %-bob --role writer
room list
room list --identity %-bob.nk
room accept %-room --identity %-bob.nk
room show %-room
room members %-room
room set %-room --description more
room pub %-room hello --topic log.n1
room history %-room
room sub %-room --from start --count 1
room put %-room %-bob.nk --name key
room files %-room
room get %-room key %-copy
room rm %-room key
room delete-message %-room 1
hook create %-room --name backup
hook list %-room
hook renew %-room backup
hook revoke %-room backup
room create %-vault --encrypted
room rekey %-vault
room check %-vault
room verify %-vault
room create %-safe --durable --encrypted
room pub %-safe secret
room sub %-safe --from start --count 1
conn list
acl explain %-bob
acl can-i %-bob subscribe _INBOX.x # 1
access export
audit list --limit 20
api GET /v1/rooms
api GET /v1/nothing # 1
room remove %-room %-bob
room archive %-room
user revoke %-bob
user revoke nobody # 1
cluster status
cluster check
check --duration 1s --rate 20
env
profile list
`

func TestOutput(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	baseline.bin(t) // skips before a cluster starts
	w := team.Start(t, cluster.Options{})
	w.WriteAdminSeed(w.Admin)
	w.AddRoom("ops", w.Admin, bus.RoomOptions{})
	keepRoomBusy(t, w)
	old, now := printedFields(t, w, baseline.bin(t), "old"), printedFields(t, w, w.Bin, "new")
	for line, was := range old {
		wantOnlyDeliberateBreaks(t, "unibusctl "+line, brokenPromises(was, now[line]))
	}

	listed := today.schemas(t).outlineFields(today.readPage(t, jsonOutputPage))
	for line := range now {
		if strings.HasPrefix(line, "api ") || line == "access export" { // other pages have these
			continue
		}
		for fact := range now[line].promised {
			name := fact[strings.LastIndex(fact, ".")+1:]
			if !strings.Contains(name, " ") && !slices.Contains(listed, name) {
				t.Errorf("docs/reference/json-output.md lacks %q, which unibusctl %s prints as %s", name, line, fact)
			}
		}
	}
}

// keepRoomBusy publishes to a durable room until the test ends. cluster status has the fields of a room's rate only within seconds of
// a message, so they would otherwise appear for one release and not for the next.
func keepRoomBusy(t *testing.T, w *team.World) {
	t.Helper()
	w.AddRoom("busy", w.Admin, bus.RoomOptions{Durable: true})
	room := w.OpenRoom(t, w.Admin, "busy")
	publish := func() error {
		_, err := room.Publish(t.Context(), "tick", nil)
		return err
	}
	cluster.WaitFor(t, 20*time.Second, "a message", publish)
	var publisher sync.WaitGroup
	t.Cleanup(publisher.Wait)
	publisher.Go(func() {
		for t.Context().Err() == nil {
			_ = publish() // the next one will do
			cluster.Wait(t.Context(), time.Second)
		}
	})
	cluster.WaitFor(t, 40*time.Second, "the rate of a room", func() error {
		if out, _ := w.CLICommand(nil, "cluster", "status", "--json").Output(); !strings.Contains(string(out), "per_second") {
			return fmt.Errorf("the status is %s", out)
		}
		return nil
	})
}

// printedFields runs the script, and returns for each line which fields the command printed.
func printedFields(t *testing.T, w *team.World, bin, name string) map[string]facts {
	t.Helper()
	out, dir, last := map[string]facts{}, t.TempDir(), []string{"%", name}
	for line := range strings.Lines(strings.TrimSpace(script)) {
		line, code, _ := strings.Cut(strings.TrimSpace(line), " # ")
		args := strings.Fields(strings.NewReplacer(last...).Replace(line))
		cmd := w.CLICommand(nil, append(args, "--json", "--yes")...)
		cmd.Path, cmd.Dir = filepath.Join(bin, "unibusctl"), dir
		var stderr strings.Builder
		cmd.Stderr = &stderr
		stdout, _ := cmd.Output()
		if got := fmt.Sprint(cmd.ProcessState.ExitCode()); got != code && got+code != "0" {
			t.Errorf("%s: unibusctl %s: exit code %s\n%s%s", name, strings.Join(args, " "), got, stdout, stderr.String())
		}
		f := newFacts()
		for decoder := json.NewDecoder(strings.NewReader(strings.ReplaceAll(string(stdout), name+"-", "%-"))); ; {
			var v any
			if decoder.Decode(&v) != nil {
				break
			}
			f.addShape("", v, func(field, value string) { last = append([]string{"{" + field + "}", value}, last...) })
		}
		out[line] = f
	}
	return out
}

// addShape adds the fields of a JSON value, and their types except for null. It calls each
// with all texts.
func (f facts) addShape(at string, v any, each func(field, text string)) {
	switch v := v.(type) {
	case map[string]any:
		for name, value := range v {
			if text, ok := value.(string); ok {
				each(name, text)
			}
			f.addShape(f.promise("%s.%s", at, name), value, each)
		}
	case []any:
		for _, value := range v {
			f.addShape(at+"[]", value, each)
		}
	case nil:
	default:
		f.promise("%s is a %T", at, v)
	}
}

package grants

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// An admin can find what people who have left still know, and sees every limit on a user's access.
func TestOffboardingReview(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := team.GrantWorld{T: t, World: team.Start(t, cluster.Options{Accounts: []string{"shop"}})}
	w.WriteAdminSeed(w.Admin)

	t.Run("secrets", func(t *testing.T) { checkSecretsOfDepartedUsers(team.GrantWorld{World: w.In(t), T: t}) })
	t.Run("terminal", func(t *testing.T) { checkTerminalAsks(team.GrantWorld{World: w.In(t), T: t}) })
	t.Run("limits", func(t *testing.T) { checkLimitsAreShown(team.GrantWorld{World: w.In(t), T: t}) })
}

// departedSecrets returns the result of "user secrets", as entries such as "leaver: token of billing".
func departedSecrets(w team.GrantWorld, flags string) (entries []string) {
	w.T.Helper()
	var result struct {
		Departed []struct {
			User bus.UserInfo
			Left bus.Credentials
		}
	}
	team.NoError(w.T, json.Unmarshal([]byte(w.Want(0, "user secrets --json "+flags)), &result))

	for _, d := range result.Departed {
		for _, t := range d.Left.Tokens {
			entries = append(entries, fmt.Sprintf("%s: token of %s", d.User.Handle, t.Handle))
		}
		for _, u := range d.Left.Keys {
			entries = append(entries, fmt.Sprintf("%s: key of %s", d.User.Handle, u.Handle))
		}
		for _, name := range d.Left.UnmarkedUsers {
			entries = append(entries, fmt.Sprintf("%s: unmarked %s", d.User.Handle, name))
		}
	}
	return entries
}

func checkSecretsOfDepartedUsers(w team.GrantWorld) {
	wantSecrets := func(want ...string) {
		w.T.Helper()
		for _, flags := range []string{"", "--direct"} {
			cluster.WaitFor(w.T, time.Minute, "the list of secrets", func() error {
				if got := departedSecrets(w, flags); !slices.Equal(got, want) {
					return fmt.Errorf("got %q, want %q", got, want)
				}
				return nil
			})
		}
	}

	// Three admins create a token each. One of them also sets up an application with an invite.
	admins, tokenIDs := map[string]*team.Person{}, map[string]string{}
	for _, name := range []string{"leaver", "paused", "stays"} {
		admins[name] = w.AddUser(name)
		w.Want(0, "user set --role admin --yes "+name)
		token := team.MustSucceed(w.T, runAsPerson(w, admins[name], "token create app-of-"+name+" --account shop"))
		tokenIDs[name] = strings.Split(token, "_")[1]
	}
	invite := team.MustSucceed(w.T, runAsPerson(w, admins["leaver"], "invite create deploy-bot --account shop"))
	_, joinArgs, _ := strings.Cut(invite, "unibusctl ")
	dir := w.T.TempDir()
	team.MustSucceed(w.T, w.CLIEnvironment(map[string]string{"UNIBUS_IDENTITY": "", "XDG_CONFIG_HOME": dir}, nil,
		append(strings.Fields(joinArgs), "--profile", filepath.Join(dir, "deploy-bot"))...))

	// A new key and a new name don't make someone a departed user.
	w.Want(0, "user rotate stays --yes --sign-pub "+team.NewPerson(w.T, "next").Key().NKey())
	w.Want(0, "user set stays --handle renamed --yes")
	wantSecrets()

	w.Want(4, "user revoke leaver --yes", "deploy-bot")
	w.Want(0, "user suspend paused --yes")
	wantSecrets("leaver: token of app-of-leaver", "leaver: unmarked deploy-bot", "paused: token of app-of-paused")
	w.Want(0, "user set deploy-bot --machine")
	wantSecrets("leaver: token of app-of-leaver", "leaver: key of deploy-bot", "paused: token of app-of-paused")
	w.Want(0, "user secrets", tokenIDs["leaver"], "revoked", "suspended")
	if r := runAsPerson(w, w.AddUser("member"), "user secrets"); r.Code != 1 || r.Stdout != "" {
		w.T.Errorf("a member gets a list: %+v", r)
	}

	// A restore names the tokens that they know before it changes anything.
	key, backup := filepath.Join(dir, "backup.key"), filepath.Join(dir, "cluster.backup")
	w.Want(0, "backup key --out "+key)
	w.Want(0, fmt.Sprintf("--direct backup create --out %s --recipients-file %s.pub", backup, key))
	restore := fmt.Sprintf("--direct restore %s --age-identity %s --merge --revive-tokens all", backup, key)
	preview := w.CLI(strings.Fields(restore + " --dry-run")...)
	for name, id := range tokenIDs {
		if strings.Contains(preview.Stderr, id) != (name != "stays") || preview.Code != 0 {
			w.T.Errorf("the token of %s in the preview of a restore: %+v", name, preview)
		}
	}

	// It also knows who has left since the backup.
	w.Want(4, "user revoke renamed --yes")
	w.Want(0, restore+" --dry-run --json", tokenIDs["stays"]+" of app-of-stays")

	for _, id := range tokenIDs {
		w.Want(0, "token revoke --yes "+id)
	}
	w.Want(0, "user set deploy-bot --no-key --yes")
	wantSecrets()
}

func checkLimitsAreShown(w team.GrantWorld) {
	grantNew(w, "temp")
	w.Want(0, "room create ops")
	w.Want(0, "room create fleet")
	w.Want(0, "room add ops temp --role reader")
	w.Want(0, "room add ops temp --role writer --expires 2h")
	w.Want(0, "room add fleet temp --role reader --subscribe status.>")

	var shown struct{ User bus.UserDetail }
	team.NoError(w.T, json.Unmarshal([]byte(w.Want(0, "user show temp --json")), &shown))
	if rooms := shown.User.Rooms; len(rooms) != 2 || rooms[0].ExpiresAt != nil || rooms[1].ExpiresAt == nil || rooms[1].Afterwards != bus.Reader {
		w.T.Errorf("the rooms are %+v", rooms)
	}
	w.Want(0, "user show temp", "then reader", "status.>")

	w.Want(0, "account grant shop temp --deny-subscribe hr.# --dry-run", "literal #")
	w.Want(0, "account grant shop temp --deny-subscribe hr.#", "literal #")
	w.Want(0, "acl can-i temp publish hr.# --account shop", "literal #")

	w.Want(0, "user set temp --expires 3s --yes")
	cluster.WaitFor(w.T, time.Minute, "account show to mark the expired user", func() error {
		if out := w.Want(0, "account show shop"); !strings.Contains(out, "expired") {
			return fmt.Errorf("it prints %s", out)
		}
		return nil
	})
}

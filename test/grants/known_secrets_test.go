package grants

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// Removing a person is complete only once the secrets that they know are replaced, ended or kept, and no application stops
// unless the admin asks for that. One command replaces a token.
func TestKnownSecretsAndRotation(t *testing.T) {
	tier.Quick(t)
	t.Parallel()
	w := team.GrantWorld{T: t, World: team.Start(t, cluster.Options{Accounts: []string{"shop"}})}
	w.WriteAdminSeed(w.Admin)

	for _, c := range []struct {
		name  string
		check func(team.GrantWorld)
	}{{"revoke", checkRevokeNeedsDecision}, {"rotate", checkTokenRotation}, {"apply", checkApplyNeedsDecision}} {
		t.Run(c.name, func(t *testing.T) { c.check(team.GrantWorld{World: w.In(t), T: t}) })
	}
}

// addAdminWithToken adds an admin, who creates a token for the new machine app-of-NAME.
func addAdminWithToken(w team.GrantWorld, name string) (admin *team.Person, token string) {
	w.T.Helper()
	admin = w.RegisterViaAPI(w.T, name, bus.Admin)
	return admin, strings.TrimSpace(team.MustSucceed(w.T, runAsPerson(w, admin, "token create app-of-"+name+" --account shop --expires never")))
}

func connectWith(w team.GrantWorld, login nats.Option) (nc *nats.Conn) {
	w.T.Helper()
	cluster.WaitFor(w.T, time.Minute, "a login", func() (err error) {
		nc, err = w.Dial(2, login, nats.NoReconnect(), nats.Name("till"))
		return err
	})
	w.T.Cleanup(nc.Close)
	return nc
}

func wantLockedOut(w team.GrantWorld, nc *nats.Conn, login nats.Option) {
	w.T.Helper()
	cluster.WaitFor(w.T, time.Minute, "the connection to close", func() error {
		if !nc.IsClosed() {
			return errors.New("it is open")
		}
		return nil
	})
	if _, err := w.Dial(3, login, nats.NoReconnect()); !errors.Is(err, nats.ErrAuthorization) {
		w.T.Errorf("a login with the ended secret: %v", err)
	}
}

// wantReported waits until the cluster's list of problems names exactly these users as knowing secrets.
func wantReported(w team.GrantWorld, want ...bus.Handle) {
	w.T.Helper()
	cluster.WaitFor(w.T, time.Minute, "the list of users who know secrets", func() error {
		attention, err := w.SDK(w.T, w.Admin).Attention(w.T.Context())
		var got []bus.Handle
		for _, item := range attention.Items {
			if item.Kind == bus.AttentionKnownSecrets {
				got = append(got, item.User)
			}
		}
		if err != nil || !slices.Equal(got, want) {
			return fmt.Errorf("it has %q, want %q: %w", got, want, err)
		}
		return nil
	})
}

func checkRevokeNeedsDecision(w team.GrantWorld) {
	ann, token := addAdminWithToken(w, "ann")
	id, _ := bus.LoginTokenID(token)
	orders := team.NewPerson(w.T, "orders")
	for _, line := range []string{
		"user add orders --machine " + orders.Key().NKey(), "account grant shop orders --default", "room create ops --durable",
		"hook create ops posts", "hook create ops renewed",
	} {
		team.MustSucceed(w.T, runAsPerson(w, ann, line))
	}
	byToken, byKey := connectWith(w, nats.Token(token)), connectWith(w, team.KeyOfPerson(orders))

	// Without a decision, ann is revoked but nothing else.
	w.Want(4, "user revoke ann --yes", "revoked ann", "token rotate "+id, "--known-secrets end")
	w.API(3, ann).Want(w.T, http.StatusUnauthorized, "GET", "/v1/me", nil)
	w.Want(4, "--direct user revoke ann --yes --json", `"known_secrets"`)
	wantReported(w, "ann")
	w.Want(0, "user secrets ann", "undecided", "close 1 connection", "till")

	w.Want(0, "user revoke ann --known-secrets keep --yes")
	w.Want(0, "user revoke ann --yes")
	w.Want(0, "user secrets", "kept")
	wantReported(w)
	team.NoError(w.T, errors.Join(byToken.Flush(), byKey.Flush()))

	// Ending them spares a secret that has already been replaced.
	w.Want(0, "hook renew ops renewed")
	w.Want(0, "user revoke ann --known-secrets end --yes")
	wantLockedOut(w, byToken, nats.Token(token))
	wantLockedOut(w, byKey, team.KeyOfPerson(orders))
	hooks, err := w.SDK(w.T, w.Admin).Hooks(w.T.Context(), bus.HookQuery{Room: "ops"})
	if err != nil || len(hooks) != 1 || hooks[0].Name != "renewed" || len(hooks[0].Secrets) != 1 || hooks[0].Secrets[0].Handle == "ann" {
		w.T.Errorf("the hooks are %+v: %v", hooks, err)
	}
}

func checkTokenRotation(w team.GrantWorld) {
	_, token := addAdminWithToken(w, "bea")
	id, _ := bus.LoginTokenID(token)
	old := connectWith(w, nats.Token(token))
	w.Want(0, "conn list --user app-of-bea", id)
	w.Want(0, "user suspend bea --yes")
	wantReported(w, "bea")

	// Repeating the command creates no second successor, and leaves no file with a useless secret.
	file, other := filepath.Join(w.T.TempDir(), "new.token"), filepath.Join(w.T.TempDir(), "other.token")
	rotate := "token rotate " + id + " --overlap 3s --out "
	w.Want(0, rotate+file)
	w.Want(0, rotate+file)
	w.Want(1, rotate+other, "already been rotated")
	if _, err := os.Stat(other); err == nil {
		w.T.Error("a rejected rotation has left a file")
	}
	saved, err := os.ReadFile(file)
	team.NoError(w.T, err)
	successor := connectWith(w, nats.Token(strings.TrimSpace(string(saved))))

	wantLockedOut(w, old, nats.Token(token))
	team.NoError(w.T, successor.Flush())
	wantReported(w)
	tokens, err := w.SDK(w.T, w.Admin).LoginTokens(w.T.Context(), "app-of-bea")
	if err != nil || len(tokens) != 2 || tokens[0].Successor != tokens[1].ID || tokens[1].ExpiresAt != nil {
		w.T.Errorf("the tokens are %+v: %v", tokens, err)
	}
}

// checkApplyNeedsDecision prunes everybody but the first admin and one application, so it must run last.
func checkApplyNeedsDecision(w team.GrantWorld) {
	_, token := addAdminWithToken(w, "cat")
	nc := connectWith(w, nats.Token(token))
	apply := "apply --prune=9 --yes " + w.WriteFile("users: {"+w.Admin.Name+": {role: admin}, app-of-cat: {machine: true}}\n")

	w.Want(4, apply, "suspend cat")
	w.Want(4, apply, "user secrets cat") // a retry finds nothing to change, but mustn't succeed
	team.NoError(w.T, nc.Flush())
	w.Want(0, apply+" --known-secrets end")
	wantLockedOut(w, nc, nats.Token(token))
	w.Want(0, apply)
}

// checkTerminalAsks revokes an admin in a terminal, which shows the connections and ends nothing unless it is told to.
func checkTerminalAsks(w team.GrantWorld) {
	_, token := addAdminWithToken(w, "asked")
	nc := connectWith(w, nats.Token(token))
	answer := func(text string, wantCode int) {
		w.T.Helper()
		cmd := w.CLICommand(nil)
		cmd.Path, cmd.Args = "/usr/bin/script", []string{"script", "-qec", cmd.Path + " user revoke asked", "/dev/null"}
		cmd.Stdin = strings.NewReader("y\n" + text + "\n")
		screen, _ := cmd.CombinedOutput() // the exit code is checked below
		w.T.Logf("%s", screen)
		if cmd.ProcessState.ExitCode() != wantCode || !strings.Contains(string(screen), "till") {
			w.T.Errorf("the answer %q: want exit code %d and the connection, got %d", text, wantCode, cmd.ProcessState.ExitCode())
		}
	}

	answer("y", 4)
	team.NoError(w.T, nc.Flush())
	answer("end", 0)
	wantLockedOut(w, nc, nats.Token(token))
}

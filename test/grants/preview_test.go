package grants

import (
	"encoding/json"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// impliedWarning begins the warning about access that a command's flags don't name.
const impliedWarning = "WARNING: this gives more access than the flags name"

// A command that gives access which its flags don't name says so first, and --dry-run shows the result without changing
// anything.
func TestAccessPreview(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := team.GrantWorld{T: t, World: team.Start(t, cluster.Options{Accounts: []string{"shop"}, Long: true})}
	w.WriteAdminSeed(w.Admin)
	w.SetUpGroups()
	w.Want(0, "room create ops")

	for _, c := range []struct {
		name  string
		check func(team.GrantWorld)
	}{
		{"known traps", checkTrapsWarn},
		{"terminal", checkTerminalAsksFirst},
		{"later periods", checkDryRunShowsLaterPeriods},
		{"new users", checkDryRunAddsNobody},
		{"several users", checkSeveralUsersAreCheckedFirst},
	} {
		t.Run(c.name, func(t *testing.T) { c.check(team.GrantWorld{World: w.In(t), T: t}) })
	}
}

// runLine runs unibusctl as the admin, with the space-separated arguments in line.
func runLine(w team.GrantWorld, line string) cluster.Result {
	return team.RetryCommand(func() cluster.Result { return w.CLI(strings.Fields(line)...) })
}

// dryRun runs a command with --dry-run, and returns its previews.
func dryRun(w team.GrantWorld, line string) []bus.AccessPreview {
	w.T.Helper()
	var plan struct{ Access []bus.AccessPreview }
	team.NoError(w.T, json.Unmarshal([]byte(w.Want(0, line+" --dry-run --json")), &plan))
	return plan.Access
}

// checkTrapsWarn runs each command that the known limits list as leaving more access than expected, and some that name
// all that they give. USER stands for a new user.
func checkTrapsWarn(w team.GrantWorld) {
	for i, c := range []struct {
		setup, command string
		inGroup        bool
		want           bus.ImpliedKind
	}{
		{"", "account grant shop USER --max-connections 2", false, bus.ImpliedPermissions},
		{"", "--direct account grant shop USER --deny-publish payments.>", false, bus.ImpliedPermissions},
		{"", "account grant shop USER --allow-subscribe orders.>", false, bus.ImpliedPermissions},
		{"account grant shop USER --full --deny-publish $JS.API.STREAM.MSG.GET.HR", "account grant shop USER --read-only", false, bus.ImpliedPermissions},
		{"room add ops USER --role reader", "room add ops USER --expires 1h", false, bus.ImpliedRole},
		{"room add ops USER --expires 1h", "room add ops USER --role reader", false, bus.ImpliedPermanent},
		{"", "token create USER-app --account shop --deny-publish payments.>", false, bus.ImpliedPermissions},
		{"", "credential create USER-app --account shop --allow-subscribe orders.>", false, bus.ImpliedPermissions},
		{"", "invite create --account shop --deny-publish payments.>", false, bus.ImpliedPermissions},

		{"", "account grant shop USER --full --max-connections 2", false, ""},
		{"account grant shop USER", "account grant shop USER --deny-publish payments.>", false, ""},
		{"", "account grant shop USER --read-only", true, ""},
		{"room add ops USER --role reader", "room add ops USER --role writer --expires 1h", false, ""},
	} {
		name := fmt.Sprint("user", i)
		if person := w.AddUser(name); c.inGroup {
			w.SignIn(person, "dev")
		}
		if c.setup != "" {
			w.Want(0, strings.ReplaceAll(c.setup, "USER", name))
		}
		command := strings.ReplaceAll(c.command, "USER", name)

		var kind bus.ImpliedKind
		if implied := dryRun(w, command)[0].Implied; len(implied) > 0 {
			kind = implied[0].Kind
		}
		r := runLine(w, command+" --quiet")
		if kind != c.want || r.Code != 0 || strings.Contains(r.Stderr, impliedWarning) != (c.want != "") || strings.Contains(r.Stdout, "WARNING") {
			w.T.Errorf("%s: the dry run reports %q, want %q, and the command gives %+v", command, kind, c.want, r)
		}
	}

	// These commands give nothing new, but leave more than an admin may expect.
	w.AddUser("narrowed")
	w.Want(0, "account grant shop narrowed --full --deny-subscribe hr.>")
	w.Want(0, "account grant shop narrowed --allow-subscribe orders.>", "WARNING", "delete any stream")
	w.Want(0, "account grant shop narrowed --read-only", "WARNING", "deny subscribe hr.>")
}

// runAtTerminal runs a line of unibusctl as the admin, at a terminal where input is typed.
func runAtTerminal(w team.GrantWorld, line, input string) (screen string, code int) {
	script, err := exec.LookPath("script")
	if err != nil {
		w.T.Skip("script (util-linux) is not installed")
	}

	cmd := w.CLICommand(map[string]string{"SHELL": "/bin/sh"})
	cmd.Args = []string{script, "-qec", "stty cols 200; " + bus.Command("%s ", cmd.Path) + line, "/dev/null"}
	cmd.Path = script
	cmd.Stdin = strings.NewReader(input)
	out, _ := cmd.Output() // the exit code is returned
	return strings.ReplaceAll(string(out), "\r\n", "\n"), cmd.ProcessState.ExitCode()
}

// checkTerminalAsksFirst answers the prompt at a real terminal, first with no and then with yes.
func checkTerminalAsksFirst(w team.GrantWorld) {
	key := team.KeyOfPerson(w.AddUser("tess"))
	for _, c := range []struct {
		answer, wantRights string
		wantCode           int
	}{{"n", "refused", 1}, {"y", team.ShopSubjects, 0}} {
		screen, code := runAtTerminal(w, "account grant shop tess --max-connections 2", c.answer+"\n")
		if code != c.wantCode || !strings.Contains(screen, "Before: no access") {
			w.T.Errorf("the answer %s gives exit code %d:\n%s", c.answer, code, screen)
		}
		w.WaitForRights(key, c.wantRights)
	}
}

// checkDryRunShowsLaterPeriods restricts a user during a temporary promotion, which also narrows what follows it.
func checkDryRunShowsLaterPeriods(w team.GrantWorld) {
	key := team.KeyOfPerson(w.AddUser("lena"))
	w.Want(0, "account grant shop lena --allow-publish orders.> --private-inbox")
	w.Want(0, "account grant shop lena --full --expires 2h")

	const command = "account grant shop lena --deny-publish orders.cancel"
	w.T.Log(w.Want(0, command+" --dry-run"))
	preview := dryRun(w, command)[0]
	if len(preview.Before) != 2 || len(preview.After) != 2 || preview.Before[0].Rights.Mode != bus.AccountFull {
		w.T.Fatalf("got %+v", preview)
	}
	if later := preview.After[1]; later.From == nil || !slices.Equal(later.Rights.Publish.Deny, []string{"orders.cancel"}) {
		w.T.Errorf("the later period is %+v", later)
	}
	w.WaitForRights(key, team.ShopSubjects)

	w.Want(0, command)
	w.WaitForRights(key, "orders.new payments.new")

	// A dry run fails as the command would.
	w.Want(1, "account grant nowhere lena --read-only --dry-run")
	w.Want(1, "room add nowhere lena --dry-run")
}

// checkDryRunAddsNobody runs the commands that add users, and the approval of a request, with --dry-run.
func checkDryRunAddsNobody(w team.GrantWorld) {
	requester := w.AddUser("rita")
	team.MustSucceed(w.T, runAs(w, requester, "room request ops --for 1h --role reader"))
	listAll := func() string {
		return w.Want(0, "user list --names") + w.Want(0, "invite list --json") + w.Want(0, "token list") + w.Want(0, "room members ops")
	}
	before := listAll()

	for command, wantPreviews := range map[string]int{
		"token create ghost --account shop --read-only":     1,
		"credential create ghost --account shop --room ops": 2,
		"invite create ghost --account shop --room ops":     2,
		"room approve ops rita":                             1,
	} {
		if previews := dryRun(w, command); len(previews) != wantPreviews || len(previews[0].Before) != 0 || len(previews[0].After) != 1 {
			w.T.Errorf("%s: got %+v", command, previews)
		}
	}
	w.Want(1, "token create ghost --account nowhere --dry-run")
	w.Want(1, "invite create ghost --room nowhere --dry-run")
	w.Want(1, "invite create --dry-run "+w.Admin.Name)

	if after := listAll(); after != before {
		w.T.Errorf("the dry runs have changed\n%s\nto\n%s", before, after)
	}
}

// checkSeveralUsersAreCheckedFirst promotes two users, of whom the second can't be an owner.
func checkSeveralUsersAreCheckedFirst(w team.GrantWorld) {
	w.AddUser("sam")
	w.AddUser("sue")
	w.Want(0, "room add ops sue --role reader --subscribe news")

	w.Want(1, "room add ops sam sue --role owner")
	w.WaitInRooms(w.T, "sam", "")
}

// runAs runs unibusctl as person, with the space-separated arguments in line.
func runAs(w team.GrantWorld, person *team.Person, line string) cluster.Result {
	return runLine(w, line+" --identity "+person.SeedFile(w.T))
}

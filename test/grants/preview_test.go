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

// A command that would give access which its flags don't name is rejected, and --dry-run shows the result without
// changing anything.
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
		{"known traps", checkTrapsAreRejected},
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

// checkTrapsAreRejected runs commands that would leave more access than they name, and some that name all that they give.
// USER stands for a new user.
func checkTrapsAreRejected(w team.GrantWorld) {
	for i, c := range []struct {
		setup, command      string
		inGroup, isRejected bool
	}{
		{"", "account grant shop USER --max-connections 2", false, true},
		{"", "--direct account grant shop USER --deny-publish payments.>", false, true},
		{"", "account grant shop USER --allow-subscribe orders.> --yes", false, true},
		{"account grant shop USER --full --deny-publish $JS.API.STREAM.MSG.GET.HR", "account grant shop USER --read-only", false, true},
		{"room add ops USER --role reader", "room add ops USER --expires 1h", false, true},
		{"room add ops USER --expires 1h", "room add ops USER --role reader", false, true},
		{"", "token create USER-app --account shop --deny-publish payments.>", false, true},
		{"", "credential create USER-app --account shop --allow-subscribe orders.>", false, true},
		{"", "invite create --account shop --deny-publish payments.>", false, true},

		{"", "account grant shop USER --full --max-connections 2", false, false},
		{"account grant shop USER", "account grant shop USER --deny-publish payments.>", false, false},
		{"", "account grant shop USER --read-only", true, false},
		{"room add ops USER --role reader", "room add ops USER --role writer --expires 1h", false, false},
		{
			"token create USER-app --account shop --full --allow-subscribe orders.>",
			"token create USER-app --account shop --allow-subscribe orders.>", false, false,
		},
		{"credential create USER-app --account shop --full --allow-subscribe orders.>", "credential create USER-copy --like USER-app", false, false},
	} {
		name := fmt.Sprint("user", i)
		if person := w.AddUser(name); c.inGroup {
			w.SignIn(person, "dev")
		}
		if c.setup != "" {
			w.Want(0, strings.ReplaceAll(c.setup, "USER", name))
		}

		command := strings.ReplaceAll(c.command, "USER", name)
		for _, line := range []string{command + " --dry-run", command} {
			if !c.isRejected {
				w.Want(0, line)
				continue
			}
			w.Want(1, line, "because", "Try: ")
			w.Want(1, "user show "+name+"-app")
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

package nodeconf

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// After an update of nats-server, this test fails for each alias that the new version has added or removed.
func TestAliasesMatchServerSource(t *testing.T) {
	dir, err := exec.CommandContext(t.Context(), "go", "list", "-m", "-f", "{{.Dir}}", "github.com/nats-io/nats-server/v2").Output()
	if err != nil {
		t.Fatalf("cannot find the source of nats-server: %v", err)
	}
	source, err := parser.ParseFile(token.NewFileSet(), filepath.Join(strings.TrimSpace(string(dir)), "server", "opts.go"), nil, 0)
	if err != nil {
		t.Fatal(err)
	}

	for block, function := range map[string]string{
		"":                               "processConfigFileLine",
		"cluster":                        "parseCluster",
		"cluster.authorization":          "parseAuthorization",
		"cluster.tls":                    "parseTLS",
		"tls":                            "parseTLS",
		"jetstream":                      "parseJetStream",
		"authorization":                  "parseAuthorization",
		"authorization.auth_callout":     "parseAuthCallout",
		"accounts.*":                     "parseAccounts",
		"accounts.*.default_permissions": "parseUserPermissions",
		"accounts.*.jetstream":           "parseJetStreamForAccount",
		"accounts.*.limits":              "parseAccountLimits",
		"accounts.*.users":               "parseUsers",
		"accounts.*.users.permissions":   "parseUserPermissions",
	} {
		ours, servers := formatAliases(aliasesIn(block)), formatAliases(aliasesInFunction(source, function))
		if ours != servers || servers == "" {
			t.Errorf("block %q has the aliases\n%s\nbut %s accepts\n%s", block, ours, function, servers)
		}
	}
}

// keySwitchPattern matches the expression on which the server's parser switches to tell a block's keys apart.
var keySwitchPattern = regexp.MustCompile(`^strings\.ToLower\(\w*k\)$`)

// aliasesInFunction returns the cases with more than one key in a function of the server's configuration parser.
func aliasesInFunction(source *ast.File, name string) (aliases [][]string) {
	ast.Inspect(source, func(node ast.Node) bool {
		if function, ok := node.(*ast.FuncDecl); ok {
			return function.Name.Name == name
		}
		keySwitch, ok := node.(*ast.SwitchStmt)
		if !ok || keySwitch.Tag == nil || !keySwitchPattern.MatchString(types.ExprString(keySwitch.Tag)) {
			return true
		}

		for _, clause := range keySwitch.Body.List {
			var keys []string
			for _, literal := range clause.(*ast.CaseClause).List {
				key, _ := strconv.Unquote(types.ExprString(literal)) // anything else becomes "", and fails the comparison
				keys = append(keys, key)
			}
			if len(keys) > 1 {
				aliases = append(aliases, keys)
			}
		}
		return true
	})
	return aliases
}

// formatAliases returns one line for each setting, ignoring all order.
func formatAliases(aliases [][]string) string {
	var lines []string
	for _, names := range aliases {
		lines = append(lines, strings.Join(slices.Sorted(slices.Values(names)), " "))
	}
	slices.Sort(lines)
	return strings.Join(lines, "\n")
}

func TestGeneratedSettingTakesOperatorsSpelling(t *testing.T) {
	for natsConf, want := range map[string]string{
		"":                                      "max_subscriptions",
		"max_subs: 9000":                        "max_subs",
		"debug: true; MAX_SUBSCRIPTIONS = 9000": "MAX_SUBSCRIPTIONS",
		`{"Max_Subs": 9000}`:                    "Max_Subs",
		"max_subs 9000 # not MAX_SUBS":          "max_subs",
		"// max_subs: 9000":                     "max_subscriptions",
		`log_file: "/a#b", max_subs: 9000`:      "max_subs",
		"max_sub_tokens: 32":                    "max_subscriptions",
	} {
		if got := (nodeConfig{Common: natsConf}).Spell("max_subscriptions"); got != want {
			t.Errorf("with %q, the generated key is %s, want %s", natsConf, got, want)
		}
	}
}

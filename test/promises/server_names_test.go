package promises

import (
	"fmt"
	"go/types"
	"maps"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// newServerNames has each name that a server package of the module bus has exported since the newest release, and why it
// cannot be in the module internal, or under an internal/ directory. Each is promised for ever once it is released.
var newServerNames = map[string]string{
	"bus/admin.Live.PreviewGrant":    "the API and unibusctl --direct preview a change through the type that makes it",
	"bus/admin.Live.PreviewMember":   "the API and unibusctl --direct preview a change through the type that makes it",
	"bus/change.GrantFlags":          "the hints of unibusctl apply spell a grant as the cluster's own hints do",
	"bus/change.PreviewFirstGrant":   "unibusctl previews a new user's access with the rules in bus/internal/transition",
	"bus/change.Store.PreviewGrant":  "it runs the unexported rules of Store.GrantAccount",
	"bus/change.Store.PreviewMember": "it runs the unexported rules of Store.AdmitMember",
	"bus/admin.Config.Delayed":       "the membership service watches audit entries that only admin.Live can keep in order",
	"bus/lease.View.SetFirstStream":  "unibusctl local up and the membership service both confirm a new cluster's first changes",
	"bus/history.Reconcile":          "the recorder's check must share the unexported stream update with history.Ensure",
}

// sdkPackages are meant for programs, and may grow. All other packages of the module bus are server packages.
var sdkPackages = []string{"bus", "bus/client", "bus/seal", "bus/sig"}

const modulePrefix = "unibus.internal/"

// The promised API does not grow by accident.
func TestServerPackagesExportNothingNew(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	old := serverNames(newest.importablePackages(t, "./..."))
	now := serverNames(today.importablePackages(t, "./..."))
	for _, problem := range checkNewNames(old, now, newServerNames) {
		t.Error(problem)
	}
}

// A reader who opens a server package learns at once that it is not meant for programs.
func TestServerPackagesSayWhatTheyAre(t *testing.T) {
	t.Parallel()
	const note = "// This package is for server code only. Applications should use [unibus.internal/bus/client]."
	for importPath, p := range today.importablePackages(t, "./...") {
		dir := strings.TrimPrefix(importPath, modulePrefix)
		files, err := filepath.Glob(cluster.RepositoryFile(dir + "/*.go"))
		if err != nil {
			t.Fatal(err)
		}
		hasNote := slices.ContainsFunc(files, func(file string) bool {
			comment, _, _ := strings.Cut(today.readFile(t, path.Join(dir, filepath.Base(file))), "\npackage "+p.Name())
			return strings.Contains(comment, note)
		})
		if !hasNote && !slices.Contains(sdkPackages, dir) {
			t.Errorf("add this paragraph to the package comment of %s:\n%s", dir, note)
		}
	}
}

// serverNames returns what the server packages export, with methods and fields, such as "bus/lease.View.Run".
func serverNames(packages map[string]*types.Package) map[string]bool {
	names := map[string]bool{}
	for importPath, p := range packages {
		dir := strings.TrimPrefix(importPath, modulePrefix)
		if slices.Contains(sdkPackages, dir) {
			continue
		}
		for _, name := range p.Scope().Names() {
			object := p.Scope().Lookup(name)
			if !object.Exported() {
				continue
			}
			names[dir+"."+name] = true
			for _, member := range members(object) {
				if member.Exported() {
					names[dir+"."+name+"."+member.Name()] = true
				}
			}
		}
	}
	return names
}

// members returns the methods and fields that a type declares. An alias declares none.
func members(object types.Object) []types.Object {
	named, ok := object.Type().(*types.Named)
	if !ok || named.Obj() != object {
		return nil
	}
	var all []types.Object
	for method := range named.Methods() {
		all = append(all, method)
	}
	switch underlying := named.Underlying().(type) {
	case *types.Struct:
		for field := range underlying.Fields() {
			all = append(all, field)
		}
	case *types.Interface:
		for method := range underlying.ExplicitMethods() {
			all = append(all, method)
		}
	}
	return all
}

func checkNewNames(old, now map[string]bool, listed map[string]string) []string {
	const list = "newServerNames in test/promises/server_names_test.go"
	var problems []string
	for _, name := range slices.Sorted(maps.Keys(now)) {
		if !old[name] && listed[name] == "" {
			problems = append(problems, fmt.Sprintf("%s is new, and would be promised for ever. Unexport it, move it under internal/, "+
				"or add this line to %s:\n\t%q: \"the reason why it must be exported\",", name, list, name))
		}
	}
	for _, name := range slices.Sorted(maps.Keys(listed)) {
		if old[name] || !now[name] {
			problems = append(problems, fmt.Sprintf("%s is no new name: remove it from %s", name, list))
		}
	}
	return problems
}

func TestNewServerNamesAreFound(t *testing.T) {
	const source = "package p\n type View struct{ Node string }\n type Store interface{ Get() }\n"
	names := func(dir, source string) map[string]bool {
		return serverNames(map[string]*types.Package{modulePrefix + dir: parse(t, source)})
	}
	for what, c := range map[string]struct {
		dir, source string
		listed      map[string]string
		want        string
	}{
		"nothing exported": {"bus/lease", source + "func run() {}\n func (View) run() {}", nil, ""},
		"a function":       {"bus/lease", source + "func Run() {}", nil, "bus/lease.Run is new"},
		"a method":         {"bus/lease", source + "func (*View) Run() {}", nil, "bus/lease.View.Run is new"},
		"a field":          {"bus/lease", strings.Replace(source, "Node", "Node, Name", 1), nil, "bus/lease.View.Name is new"},
		"in an interface":  {"bus/lease", strings.Replace(source, "Get()", "Get(); Put()", 1), nil, "bus/lease.Store.Put is new"},
		"a new package":    {"bus/other", "package p\n const Max = 1", nil, "bus/other.Max is new"},
		"in the SDK":       {"bus/client", source + "func Run() {}", nil, ""},
		"listed":           {"bus/lease", source + "func Run() {}", map[string]string{"bus/lease.Run": "two modules call it"}, ""},
		"without a reason": {"bus/lease", source + "func Run() {}", map[string]string{"bus/lease.Run": ""}, "bus/lease.Run is new"},
		"listed and gone":  {"bus/lease", source, map[string]string{"bus/lease.Run": "two modules call it"}, "bus/lease.Run is no new name"},
	} {
		got := strings.Join(checkNewNames(names("bus/lease", source), names(c.dir, c.source), c.listed), "\n")
		if !strings.HasPrefix(got, c.want) || (got == "") != (c.want == "") {
			t.Errorf("%s: %s", what, got)
		}
	}
}

package tier

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

func TestPromisedLimitNeedsTheVariable(t *testing.T) {
	for value, want := range map[string]time.Duration{"": time.Minute, "1": time.Second} {
		t.Setenv(TimedEnv, value)
		if got := Limit(time.Second, time.Minute); got != want {
			t.Errorf("%s=%s: %s, want %s", TimedEnv, value, got, want)
		}
	}
}

// Only a Timed test runs with TimedEnv. A promised time that no such test reaches would never be judged.
func TestEveryPromisedTimeIsJudged(t *testing.T) {
	packages := map[string][]*ast.File{}
	err := filepath.WalkDir("..", func(path string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.Name() == "testdata", entry.Name() == "node_modules":
			return fs.SkipDir
		case !strings.HasSuffix(path, "_test.go"):
			return nil
		}
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
		packages[filepath.Dir(path)] = append(packages[filepath.Dir(path)], file)
		return err
	})
	if err != nil || len(packages) < 10 {
		t.Fatalf("%d packages: %v", len(packages), err)
	}
	for dir, files := range packages {
		for _, name := range findUnjudged(files...) {
			t.Errorf("%s: %s has a promised time, but no test with tier.Timed uses it", dir, name)
		}
	}
}

func TestUnjudgedTimesAreFound(t *testing.T) {
	const timed, plain = "func TestA(t *T) { tier.Slow(t, tier.Timed); ", "func TestB(t *T) { tier.Slow(t); "
	for source, want := range map[string]string{
		timed + "tier.Limit(1, 2) }":                                         "",
		plain + "tier.Limit(1, 2) }":                                         "TestB",
		timed + "}\n" + plain + "w.f() }\nfunc (w W) f() { tier.IsTimed() }": "f",
		timed + "run(w.f) }\nfunc (w W) f() { tier.IsTimed() }":              "",
		timed + "f() }\nfunc f() { use(d) }\nvar d = tier.Limit(1, 2)":       "",
		timed + "}\nvar d = tier.Limit(1, 2)":                                "d",
	} {
		file, err := parser.ParseFile(token.NewFileSet(), "", "package p\n"+source, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		if got := strings.Join(findUnjudged(file), " "); got != want {
			t.Errorf("%s: %q, want %q", source, got, want)
		}
	}
}

// findUnjudged returns the functions and variables of a package that use Limit or IsTimed, and that no Timed test
// reaches. It goes by names, so methods of the same name count as one.
func findUnjudged(files ...*ast.File) (unjudged []string) {
	uses := usesByName(files)
	reached := map[string]bool{}
	var reach func(name string)
	reach = func(name string) {
		if !reached[name] {
			reached[name] = true
			for _, used := range uses[name] {
				reach(used)
			}
		}
	}
	for name, used := range uses {
		if strings.HasPrefix(name, "Test") && slices.Contains(used, "tier.Timed") {
			reach(name)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(uses)) {
		hasPromise := slices.Contains(uses[name], "tier.Limit") || slices.Contains(uses[name], "tier.IsTimed")
		if hasPromise && !reached[name] {
			unjudged = append(unjudged, name)
		}
	}
	return unjudged
}

// usesByName returns the names that each function and each variable of a package mentions.
func usesByName(files []*ast.File) map[string][]string {
	uses := map[string][]string{}
	collect := func(name string, declaration ast.Node) {
		ast.Inspect(declaration, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.Ident:
				uses[name] = append(uses[name], n.Name)
			case *ast.SelectorExpr:
				if pkg, ok := n.X.(*ast.Ident); ok && pkg.Name == "tier" {
					uses[name] = append(uses[name], "tier."+n.Sel.Name)
				}
			}
			return true
		})
	}
	for _, file := range files {
		ast.Inspect(file, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.FuncDecl:
				collect(n.Name.Name, n)
				return false
			case *ast.ValueSpec:
				for _, name := range n.Names {
					collect(name.Name, n)
				}
				return false
			}
			return true
		})
	}
	return uses
}

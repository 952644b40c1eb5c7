package promises

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"golang.org/x/exp/apidiff"
	"golang.org/x/tools/go/packages"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// Programs that import any package of the module bus compile against today's, and find
// the same fields in JSON.
func TestPackages(t *testing.T) {
	tier.Slow(t)
	eachRelease(t, func(t *testing.T, r release) {
		patterns := []string{"./..."}
		if r.commit == cluster.Release6 { // docs/operate/pre-releases.md says where the contents of its other packages went
			patterns = []string{".", "./client", "./sig", "./seal"}
		}
		old, now := r.importablePackages(t, patterns...), today.importablePackages(t, patterns...)
		for path, was := range old {
			if is, ok := now[path]; ok {
				r.compare(t, path, incompatibilities(was, is))
			} else {
				r.compare(t, path, []string{"the package is gone"})
			}
		}
	})
}

// importablePackages returns those packages of the module bus that another module can import, by path.
func (r release) importablePackages(t *testing.T, patterns ...string) map[string]*types.Package {
	t.Helper()
	all, err := packages.Load(&packages.Config{
		Context: t.Context(), Dir: filepath.Join(r.tree(t), "bus"), Env: append(os.Environ(), "GOWORK=off", "CGO_ENABLED=0"),
		Mode: packages.NeedName | packages.NeedTypes,
	}, patterns...)
	if err != nil || len(all) < 4 {
		t.Fatalf("%d packages: %v", len(all), err)
	}
	out := map[string]*types.Package{}
	for _, p := range all {
		if len(p.Errors) > 0 {
			t.Fatalf("%s: %v", p.PkgPath, p.Errors)
		}
		if p.Name != "main" && !strings.Contains(p.PkgPath+"/", "/internal/") {
			out[p.PkgPath] = p.Types
		}
	}
	return out
}

// incompatibilities returns what a program written for the old package misses in the new one.
func incompatibilities(old, now *types.Package) []string {
	var out []string
	for _, c := range apidiff.Changes(old, now).Changes {
		if !c.Compatible {
			what, _, _ := strings.Cut(c.Message, ": value changed from ") // values can be long
			if what != c.Message {
				what += ": another value"
			}
			out = append(out, what)
		}
	}
	return append(out, brokenPromises(jsonNames(old), jsonNames(now))...)
}

// jsonNames returns the names in JSON of all exported structs. For the compiler the tags
// are only comments.
func jsonNames(p *types.Package) facts {
	f := newFacts()
	for _, name := range p.Scope().Names() {
		s, ok := p.Scope().Lookup(name).Type().Underlying().(*types.Struct)
		if !ok || !token.IsExported(name) {
			continue
		}
		for i := range s.NumFields() {
			tag, ok := reflect.StructTag(s.Tag(i)).Lookup("json")
			if !ok || !s.Field(i).Exported() {
				continue
			}
			as, options, _ := strings.Cut(tag, ",")
			f.promise("%s.%s is %q in JSON", name, s.Field(i).Name(), as)
			if !strings.Contains(options, "omit") {
				f.promise("%s.%s is always in JSON", name, s.Field(i).Name())
			}
		}
	}
	return f
}

func parse(t *testing.T, source string) *types.Package {
	t.Helper()
	files := token.NewFileSet()
	file, err := parser.ParseFile(files, "p.go", source, 0)
	if err != nil {
		t.Fatal(err)
	}
	p, err := new(types.Config).Check("p", files, []*ast.File{file}, nil)
	if err != nil {
		t.Fatal(err)
	}
	return p
}

func TestIncompatible(t *testing.T) {
	const old = "package p\n const Most = 8\n type User struct { Name string `json:\"name\"`; Age int `json:\"age\"` }\n func Find(name string) (User, error) { return User{}, nil }\n"
	for what, c := range map[string]struct{ change, to, want string }{
		"a new field, function": {"Age int", "Mail string `json:\"mail\"`; Age int", ""},
		"another signature":     {"Find(name string)", "Find(name string, all bool)", "Find: changed from func(string) (User, error) to func(string, bool) (User, error)"},
		"a removed function":    {"func Find", "func find", "Find: removed"},
		"another type":          {"Age int", "Age int64", "User.Age: changed from int to int64"},
		"another value":         {"Most = 8", "Most = 9", "Most: another value"},
		"another name in JSON":  {`"age"`, `"years"`, `gone: User.Age is "age" in JSON`},
		"missing if empty":      {`"age"`, `"age,omitempty"`, "gone: User.Age is always in JSON"},
	} {
		got := incompatibilities(parse(t, old), parse(t, strings.Replace(old, c.change, c.to, 1)))
		if strings.Join(got, "; ") != c.want {
			t.Errorf("%s: %q", what, got)
		}
	}
}

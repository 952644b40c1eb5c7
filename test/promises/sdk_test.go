package promises

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	"golang.org/x/exp/apidiff"
	"golang.org/x/tools/go/packages"

	"unibus.internal/test/tier"
)

const rootPackage = "unibus.internal/bus"

// sdkPackages are the packages that applications import.
var sdkPackages = []string{rootPackage, rootPackage + "/client", rootPackage + "/seal", rootPackage + "/sig"}

// Programs that use the baseline's public Go names compile against today's, and find the same fields in JSON.
func TestPackages(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	old, now := baseline.loadSDK(t), today.loadSDK(t)
	public := findPublicNames(old, baseline.deprecatedNames(t), baseline.documentedRootNames(t))
	for _, path := range sdkPackages {
		isUnprotected := func(problem string) bool { return !public.isAffectedBy(path, problem) }
		wantOnlyDeliberateBreaks(t, path, slices.DeleteFunc(incompatibilities(old[path], now[path]), isUnprotected))
	}
}

// loadSDK returns the types of sdkPackages, by path.
func (r release) loadSDK(t *testing.T) map[string]*types.Package {
	t.Helper()
	all, err := packages.Load(&packages.Config{
		Context: t.Context(), Dir: filepath.Join(r.tree(t), "bus"), Env: append(os.Environ(), "GOWORK=off", "CGO_ENABLED=0"),
		Mode: packages.NeedName | packages.NeedTypes,
	}, sdkPackages...)
	if err != nil || len(all) != len(sdkPackages) {
		t.Fatalf("%d packages: %v", len(all), err)
	}

	byPath := map[string]*types.Package{}
	for _, p := range all {
		if len(p.Errors) > 0 {
			t.Fatalf("%s: %v", p.PkgPath, p.Errors)
		}
		byPath[p.PkgPath] = p.Types
	}
	return byPath
}

// promotedMethod is what apidiff adds when it reports a method again for each type that embeds its receiver.
var promotedMethod = regexp.MustCompile(`, method set of \*?\w+`)

// incompatibilities returns what a program written for the old package misses in the new one.
func incompatibilities(old, now *types.Package) []string {
	var out []string
	for _, c := range apidiff.Changes(old, now).Changes {
		if !c.Compatible {
			what, _, _ := strings.Cut(c.Message, ": value changed from ") // values can be long
			if what != c.Message {
				what += ": another value"
			}
			out = append(out, promotedMethod.ReplaceAllString(what, ""))
		}
	}
	slices.Sort(out)
	out = slices.Compact(out)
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

// parse checks the source of a package that imports nothing but the given package, which may be nil.
func parse(t *testing.T, path, source string, imported *types.Package) (*types.Package, *ast.File) {
	t.Helper()
	files := token.NewFileSet()
	file, err := parser.ParseFile(files, "p.go", source, parser.ParseComments)
	if err != nil {
		t.Fatal(err)
	}
	config := types.Config{Importer: onePackage{imported}}
	p, err := config.Check(path, files, []*ast.File{file}, nil)
	if err != nil {
		t.Fatal(err)
	}
	return p, file
}

type onePackage struct{ *types.Package }

func (o onePackage) Import(string) (*types.Package, error) { return o.Package, nil }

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
		was, _ := parse(t, "p", old, nil)
		is, _ := parse(t, "p", strings.Replace(old, c.change, c.to, 1), nil)
		got := incompatibilities(was, is)
		if strings.Join(got, "; ") != c.want {
			t.Errorf("%s: %q", what, got)
		}
	}
}

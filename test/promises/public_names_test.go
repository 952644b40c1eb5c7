package promises

import (
	"cmp"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// publicNames is the part of the module bus that programs may rely on. Its keys are qualified names, such as
// "unibus.internal/bus.Error", or "unibus.internal/bus.Error.Code" for a field or method.
type publicNames struct {
	reached    map[string]bool // package-level names; a type includes its fields and methods
	deprecated map[string]bool
}

// findPublicNames starts from the names that are public in their own right, and adds every type that they expose, with its constants.
// In the root package, those are only the Parse functions and the documented names. Deprecated names are never public.
func findPublicNames(sdk map[string]*types.Package, deprecated map[string]bool, documented []string) publicNames {
	p := publicNames{reached: map[string]bool{}, deprecated: deprecated}
	for path, pkg := range sdk {
		for _, name := range pkg.Scope().Names() {
			isRoot := path != rootPackage || strings.HasPrefix(name, "Parse") || slices.Contains(documented, name)
			if isRoot && token.IsExported(name) {
				p.addObject(pkg.Scope().Lookup(name))
			}
		}
	}
	return p
}

func qualifiedName(o types.Object) string { return o.Pkg().Path() + "." + o.Name() }

// addObject adds a package-level name, and what it exposes.
func (p publicNames) addObject(o types.Object) {
	if o.Pkg() == nil || !slices.Contains(sdkPackages, o.Pkg().Path()) {
		return
	}
	name := qualifiedName(o)
	if p.reached[name] || p.deprecated[name] {
		return
	}
	p.reached[name] = true

	named, ok := o.Type().(*types.Named)
	if !ok || named.Obj() != o {
		p.addType(o.Type(), "")
		return
	}

	p.addType(named.Underlying(), name)
	for method := range named.Methods() {
		p.addMember(name, method)
	}
	scope := o.Pkg().Scope()
	for _, other := range scope.Names() {
		if c, ok := scope.Lookup(other).(*types.Const); ok && c.Exported() && types.Identical(c.Type(), named) {
			p.addObject(c)
		}
	}
}

// addMember adds what a field or method of the type named owner exposes.
func (p publicNames) addMember(owner string, member types.Object) {
	field, isField := member.(*types.Var)
	isVisible := member.Exported() || (isField && field.Embedded())
	if isVisible && !p.deprecated[owner+"."+member.Name()] {
		p.addType(member.Type(), "")
	}
}

// addType adds the named types within a type. If it is the underlying type of a declaration, owner is that declaration's name.
func (p publicNames) addType(t types.Type, owner string) {
	switch t := t.(type) {
	case *types.Alias:
		p.addObject(t.Obj())
		p.addType(t.Rhs(), "")
	case *types.Named:
		p.addObject(t.Obj())
		for argument := range t.TypeArgs().Types() {
			p.addType(argument, "")
		}
	case *types.Struct:
		for field := range t.Fields() {
			p.addMember(owner, field)
		}
	case *types.Interface:
		for method := range t.Methods() {
			p.addMember(owner, method)
		}
	case *types.Signature:
		p.addType(t.Params(), "")
		p.addType(t.Results(), "")
	case *types.Tuple:
		for v := range t.Variables() {
			p.addType(v.Type(), "")
		}
	case *types.Map:
		p.addType(t.Key(), "")
		p.addType(t.Elem(), "")
	case interface{ Elem() types.Type }: // a pointer, slice, array or channel
		p.addType(t.Elem(), "")
	}
}

// subjectPattern matches the name and member in problems such as "Dial: removed", "(*Client).Close: removed" and
// "gone: User.Age is always in JSON".
var subjectPattern = regexp.MustCompile(`^(?:gone: )?\(?\*?(\w+)(?:\[.*?\])?\)?(\.\w+)?`)

// isAffectedBy reports whether a problem that incompatibilities found in a package concerns a public name.
func (p publicNames) isAffectedBy(path, problem string) bool {
	m := subjectPattern.FindStringSubmatch(problem)
	if m == nil {
		return true
	}
	name, member := path+"."+m[1], m[2]
	return p.reached[name] && !p.deprecated[name+member]
}

// documentedRootNames returns the names of the root package that the pages for users mention.
func (r release) documentedRootNames(t *testing.T) []string {
	t.Helper()
	text := r.readFile(t, "README.md")
	for _, dir := range []string{"start", "operate", "programs", "access", "rooms", "reference"} {
		pages, _ := filepath.Glob(filepath.Join(r.tree(t), "docs", dir, "*.md")) // the pattern is valid
		for _, page := range pages {
			text += r.readPage(t, filepath.Join(dir, filepath.Base(page)))
		}
	}

	names := matches(`\bbus\.([A-Z]\w*)`, text)
	if len(names) == 0 {
		t.Fatalf("the manual of %s mentions no name of package bus", r)
	}
	return names
}

// deprecatedNames returns the qualified names in sdkPackages that are marked as deprecated.
func (r release) deprecatedNames(t *testing.T) map[string]bool {
	t.Helper()
	names := map[string]bool{}
	for _, path := range sdkPackages {
		files, _ := filepath.Glob(filepath.Join(r.tree(t), "bus", strings.TrimPrefix(path, rootPackage), "*.go")) // the pattern is valid
		for _, name := range files {
			file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.ParseComments)
			if err != nil {
				t.Fatal(err)
			}
			for _, name := range findDeprecated(file) {
				names[path+"."+name] = true
			}
		}
	}
	return names
}

var deprecationPattern = regexp.MustCompile(`(?m)^Deprecated\b`)

// findDeprecated returns the deprecated names that a file declares, with "Type.Member" for a field or method.
func findDeprecated(file *ast.File) (names []string) {
	add := func(doc *ast.CommentGroup, prefix string, declared ...*ast.Ident) {
		if deprecationPattern.MatchString(doc.Text()) {
			for _, id := range declared {
				names = append(names, prefix+id.Name)
			}
		}
	}

	for _, decl := range file.Decls {
		switch decl := decl.(type) {
		case *ast.FuncDecl:
			add(decl.Doc, receiverPrefix(decl), decl.Name)
		case *ast.GenDecl:
			for _, spec := range decl.Specs {
				switch spec := spec.(type) {
				case *ast.ValueSpec:
					add(cmp.Or(spec.Doc, decl.Doc), "", spec.Names...)
				case *ast.TypeSpec:
					add(cmp.Or(spec.Doc, decl.Doc), "", spec.Name)
					for node := range ast.Preorder(spec.Type) {
						if field, ok := node.(*ast.Field); ok {
							add(field.Doc, spec.Name.Name+".", field.Names...)
						}
					}
				}
			}
		}
	}
	return names
}

// receiverPrefix returns "Type." for a method, and nothing for a function.
func receiverPrefix(f *ast.FuncDecl) string {
	if f.Recv == nil {
		return ""
	}
	name, _, _ := strings.Cut(strings.TrimPrefix(types.ExprString(f.Recv.List[0].Type), "*"), "[")
	return name + "."
}

func TestPublicNamesAreFound(t *testing.T) {
	const root = `package bus
type User struct {
	Roles map[string][]Role
	state Secret
	// Deprecated: Use Roles.
	Old Former
}
func (*User) Expiry() Time { return 0 }
// Deprecated: Use Expiry.
func (*User) Until() Former { return 0 }
type (Role int; Time int; Secret int; Former int; Handle int; Error int; Lease int)
const Admin Role = 1
// Deprecated: Use Admin.
const Boss Role = 1
func ParseHandle() Handle { return 0 }
func Renew(Lease) {}`
	const client = `package client
import "unibus.internal/bus"
func Find() *bus.User { return nil }`

	rootTypes, rootFile := parse(t, rootPackage, root, nil)
	clientTypes, _ := parse(t, rootPackage+"/client", client, rootTypes)
	deprecated := map[string]bool{}
	for _, name := range findDeprecated(rootFile) {
		deprecated[rootPackage+"."+name] = true
	}
	sdk := map[string]*types.Package{rootPackage: rootTypes, clientTypes.Path(): clientTypes}
	public := findPublicNames(sdk, deprecated, []string{"Error"})

	if !public.isAffectedBy(clientTypes.Path(), "Find: removed") {
		t.Error("client.Find isn't public")
	}
	for problem, want := range map[string]bool{
		"User: removed": true, "User.Roles: removed": true, "(*User).Expiry: removed": true, "gone: User.Roles is always in JSON": true,
		"Role: removed": true, "Admin: another value": true, "Time: removed": true,
		"ParseHandle: removed": true, "Handle: removed": true, "Error: removed": true,

		"User.Old: removed": false, "(*User).Until: removed": false, "Boss: removed": false, "Former: removed": false,
		"Secret: removed": false, "Renew: removed": false, "Lease: removed": false,
	} {
		if got := public.isAffectedBy(rootPackage, problem); got != want {
			t.Errorf("%s: concerns a public name: %t", problem, got)
		}
	}
}

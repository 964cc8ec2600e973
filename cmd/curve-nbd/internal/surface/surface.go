// Package surface lists what programs outside this module can depend on: the names of the Go library, JSON
// fields, metrics, routes and environment variables. It reads the sources. Each fact is one line,
// so an addition is a new line and an incompatible change is a missing line.
package surface

import (
	"errors"
	"fmt"
	"go/ast"
	"go/constant"
	"go/types"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/tools/go/packages"
)

// Of returns the lines of these packages of the module in dir, sorted.
func Of(dir string, patterns ...string) ([]string, error) {
	loaded, err := packages.Load(&packages.Config{
		Dir:  dir,
		Mode: packages.NeedName | packages.NeedModule | packages.NeedSyntax | packages.NeedTypes | packages.NeedTypesInfo,
	}, patterns...)
	if err != nil {
		return nil, err
	}
	var l lister
	for _, p := range loaded {
		if len(p.Errors) > 0 {
			return nil, fmt.Errorf("%s does not compile: %w", p.PkgPath, p.Errors[0])
		}
		l.Package = p
		path := l.relative(p.Types)
		if path == library {
			l.goNames()
		}
		if !strings.HasPrefix(path, "scripts/") {
			l.results()
			l.metrics()
			l.routesAndVariables()
		}
	}
	return Merge(l.lines), errors.Join(l.problems...)
}

// Merge returns every line of the lists once, sorted.
func Merge(lists ...[]string) []string {
	return slices.Compact(slices.Sorted(slices.Values(slices.Concat(lists...))))
}

// Missing returns the lines of want that the sorted list have lacks.
func Missing(want, have []string) []string {
	return slices.DeleteFunc(slices.Clone(want), func(line string) bool {
		_, found := slices.BinarySearch(have, line)
		return found
	})
}

// lister collects the lines of one package after the other.
type lister struct {
	*packages.Package
	lines    []string
	problems []error
	// listed has the Go names whose lines are added.
	listed map[types.Object]bool
}

func (l *lister) add(format string, args ...any) {
	l.lines = append(l.lines, strings.TrimSpace(fmt.Sprintf(format, args...)))
}

// relative is the import path of p, without that of the module.
func (l *lister) relative(p *types.Package) string {
	return strings.TrimPrefix(p.Path(), l.Module.Path+"/")
}

// text returns the value of a constant string expression.
func (l *lister) text(e ast.Expr) (string, bool) {
	if v := l.TypesInfo.Types[e].Value; v != nil && v.Kind() == constant.String {
		return constant.StringVal(v), true
	}
	return "", false
}

// callee returns the function, or the variable with a function, that call calls. It may be nil.
func (l *lister) callee(call *ast.CallExpr) types.Object {
	switch f := call.Fun.(type) {
	case *ast.Ident:
		return l.TypesInfo.Uses[f]
	case *ast.SelectorExpr:
		return l.TypesInfo.Uses[f.Sel]
	}
	return nil
}

// calleeName returns the full name of the declared function that call calls, or "".
func (l *lister) calleeName(call *ast.CallExpr) string {
	if f, ok := l.callee(call).(*types.Func); ok {
		return f.FullName()
	}
	return ""
}

func (l *lister) inspect(visit func(ast.Node)) {
	for _, file := range l.Syntax {
		for n := range ast.Preorder(file) {
			visit(n)
		}
	}
}

// variable matches the environment variables that the program reads by name. The variables of
// flags are listed with their commands.
var variable = regexp.MustCompile(`^(AWS|XDG)_[A-Z0-9_]+$`)

func (l *lister) routesAndVariables() {
	l.inspect(func(n ast.Node) {
		switch n := n.(type) {
		case *ast.CallExpr:
			if strings.HasPrefix(l.calleeName(n), "(*net/http.ServeMux).Handle") {
				if route, ok := l.text(n.Args[0]); ok {
					l.add("http %s", route)
				}
			}
		case *ast.ValueSpec:
			if strings.HasSuffix(n.Names[0].Name, "_FullMethodName") && len(n.Values) == 1 {
				route, _ := l.text(n.Values[0])
				l.add("grpc %s", route)
			}
		case *ast.BasicLit:
			if name, _ := l.text(n); variable.MatchString(name) {
				l.add("env %s", name)
			}
		}
	})
}

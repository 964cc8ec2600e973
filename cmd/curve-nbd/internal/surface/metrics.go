package surface

import (
	"fmt"
	"go/ast"
	"go/token"
	"go/types"
	"strings"
)

const prometheus = "github.com/prometheus/client_golang/prometheus."

// arguments has the expressions that one call gives to the parameters of a function.
type arguments map[types.Object][]ast.Expr

// metrics lists the metrics that the package declares, with their labels. A name is made of
// constants, and of the parameters of one helper function, to which its callers give constants.
func (l *lister) metrics() {
	l.inspect(func(n ast.Node) {
		call, ok := n.(*ast.CallExpr)
		if !ok {
			return
		}
		name, labels := l.declaration(call)
		if name == nil {
			return
		}
		calls := []arguments{nil}
		if _, constant := l.text(name); !constant {
			calls = l.callsOfFunctionAround(call)
		}
		for _, args := range calls {
			metric := l.evaluate(name, args)
			if len(metric) != 1 {
				l.problems = append(l.problems, fmt.Errorf("%s: cannot tell the name of this metric: make it of constants", l.Fset.Position(call.Pos())))
				return
			}
			l.add("metric %s", metric[0])
			for _, e := range labels {
				for _, label := range l.evaluate(e, args) {
					l.add("metric %s label %s", metric[0], label)
				}
			}
		}
	})
}

// declaration returns the name and the labels of the metric that call makes, or nil.
func (l *lister) declaration(call *ast.CallExpr) (name ast.Expr, labels []ast.Expr) {
	function, ok := strings.CutPrefix(l.calleeName(call), prometheus+"New")
	if !ok || len(call.Args) == 0 {
		return nil, nil
	}
	if function == "Desc" {
		return call.Args[0], call.Args[2:]
	}
	if !strings.HasSuffix(l.TypesInfo.TypeOf(call.Args[0]).String(), "Opts") {
		return nil, nil
	}
	if strings.HasSuffix(function, "Vec") {
		labels = append(labels, call.Args[1])
	}
	name = call.Args[0] // which is reported as unknown, unless it is a literal with a name
	if options, ok := name.(*ast.CompositeLit); ok {
		for _, e := range options.Elts {
			if field, ok := e.(*ast.KeyValueExpr); ok {
				switch types.ExprString(field.Key) {
				case "Name":
					name = field.Value
				case "ConstLabels":
					labels = append(labels, field.Value)
				}
			}
		}
	}
	return name, labels
}

// evaluate returns the strings of an expression: one for a string, the elements of a slice, the keys
// of a map. It returns none for what is unknown.
func (l *lister) evaluate(e ast.Expr, args arguments) (all []string) {
	if text, ok := l.text(e); ok {
		return []string{text}
	}
	var parts []ast.Expr
	switch e := e.(type) {
	case *ast.BinaryExpr:
		if x, y := l.evaluate(e.X, args), l.evaluate(e.Y, args); e.Op == token.ADD && len(x) == 1 && len(y) == 1 {
			return []string{x[0] + y[0]}
		}
	case *ast.Ident:
		parts, args = args[l.TypesInfo.Uses[e]], nil
	case *ast.CompositeLit:
		parts = e.Elts
	case *ast.KeyValueExpr:
		parts = []ast.Expr{e.Key}
	}
	for _, part := range parts {
		all = append(all, l.evaluate(part, args)...)
	}
	return all
}

// callsOfFunctionAround finds the calls of the innermost named function that contains inner. If
// there are none, it returns one without arguments.
func (l *lister) callsOfFunctionAround(inner ast.Node) (calls []arguments) {
	var function types.Object
	l.inspect(func(n ast.Node) {
		if n.Pos() > inner.Pos() || n.End() < inner.End() {
			return
		}
		switch n := n.(type) {
		case *ast.FuncDecl:
			function = l.TypesInfo.Defs[n.Name]
		case *ast.AssignStmt:
			name, isName := n.Lhs[0].(*ast.Ident)
			if _, isFunction := n.Rhs[0].(*ast.FuncLit); isName && isFunction {
				function = l.TypesInfo.ObjectOf(name)
			}
		}
	})
	l.inspect(func(n ast.Node) {
		call, ok := n.(*ast.CallExpr)
		if !ok || function == nil || l.callee(call) != function {
			return
		}
		parameters, args := function.Type().Underlying().(*types.Signature).Params(), arguments{}
		for i, e := range call.Args {
			p := parameters.At(min(i, parameters.Len()-1))
			args[p] = append(args[p], e)
		}
		calls = append(calls, args)
	})
	if calls == nil {
		return []arguments{nil}
	}
	return calls
}

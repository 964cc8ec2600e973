package surface

import (
	"fmt"
	"go/types"
	"strings"
)

// goNames lists the exported names of the package with their types.
func (l *lister) goNames() {
	scope := l.Types.Scope()
	for _, name := range scope.Names() {
		o := scope.Lookup(name)
		if !o.Exported() {
			continue
		}
		at := "go " + l.relative(l.Types) + " " + name
		switch o := o.(type) {
		case *types.Const:
			value := ""
			if named, ok := o.Type().(*types.Named); ok && named.Obj().Pkg() == l.Types {
				value = "= " + o.Val().ExactString() // the values of an enumeration are stored and sent
			}
			l.add("%s const %s %s", at, l.typeText(o.Type()), value)
		case *types.Var:
			l.add("%s var %s", at, l.typeText(o.Type()))
		case *types.Func:
			l.add("%s %s", at, l.typeText(o.Type()))
		case *types.TypeName:
			l.goType(at, o)
		}
	}
}

func (l *lister) goType(at string, o *types.TypeName) {
	switch u := o.Type().Underlying().(type) {
	case *types.Struct:
		l.add("%s struct", at)
		for i := range u.NumFields() {
			if f := u.Field(i); f.Exported() {
				l.add("%s.%s field %s %s", at, f.Name(), l.typeText(f.Type()), u.Tag(i))
			}
		}
	case *types.Interface:
		// A further method breaks the implementations of other programs, so all names are on one
		// line. The interfaces of gRPC grow with their services.
		var names []string
		closed := l.generated(o)
		for m := range u.Methods() {
			closed = closed || !m.Exported()
			names = append(names, m.Name())
		}
		if closed {
			l.add("%s interface", at)
		} else {
			l.add("%s interface {%s}", at, strings.Join(names, ", "))
		}
	default:
		l.add("%s type %s", at, l.typeText(u))
	}
	ofValue := types.NewMethodSet(o.Type())
	all := ofValue
	if !types.IsInterface(o.Type()) {
		all = types.NewMethodSet(types.NewPointer(o.Type()))
	}
	isMessage := all.Lookup(nil, "ProtoReflect") != nil
	for m := range all.Methods() {
		if !m.Obj().Exported() || isMessage && l.generated(m.Obj()) { // these follow from the fields
			continue
		}
		kind := "method"
		if ofValue.Lookup(nil, m.Obj().Name()) == nil {
			kind = "pointer method"
		}
		l.add("%s.%s %s %s", at, m.Obj().Name(), kind, l.typeText(m.Type()))
	}
}

func (l *lister) generated(o types.Object) bool {
	return strings.HasSuffix(l.Fset.Position(o.Pos()).Filename, ".pb.go")
}

// typeText writes a type without the names of parameters, on which no caller depends.
func (l *lister) typeText(t types.Type) string {
	qualify := func(p *types.Package) string {
		if p == l.Types {
			return ""
		}
		return l.relative(p)
	}
	s, ok := t.(*types.Signature)
	if !ok {
		return types.TypeString(t, qualify)
	}
	list := func(tuple *types.Tuple, variadic bool) string {
		var all []string
		for v := range tuple.Variables() {
			all = append(all, l.typeText(v.Type()))
		}
		if last := len(all) - 1; variadic {
			all[last] = "..." + strings.TrimPrefix(all[last], "[]")
		}
		return "(" + strings.Join(all, ", ") + ")"
	}
	text := "func"
	for p := range s.TypeParams().TypeParams() {
		text += fmt.Sprintf("[%s %s]", p, types.TypeString(p.Constraint(), qualify))
	}
	text += list(s.Params(), s.Variadic())
	if s.Results().Len() > 0 {
		text += " " + list(s.Results(), false)
	}
	return text
}

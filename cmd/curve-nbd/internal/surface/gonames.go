package surface

import (
	"fmt"
	"go/types"
	"strings"
)

// library is the one package that other programs may use, and sentinels is the package of the errors that it returns.
const library, sentinels = "gateway/vdisk", "backend"

// goNames lists the exported names of the library, the errors, and the types of this module that these lead to.
func (l *lister) goNames() {
	l.listed = map[types.Object]bool{}
	for _, name := range l.Types.Scope().Names() {
		l.goName(l.Types.Scope().Lookup(name))
	}
	for _, p := range l.Types.Imports() {
		for _, name := range p.Scope().Names() {
			if l.relative(p) == sentinels && strings.HasPrefix(name, "Err") {
				l.goName(p.Scope().Lookup(name))
			}
		}
	}
}

func (l *lister) goName(o types.Object) {
	if !o.Exported() || l.listed[o] || !strings.HasPrefix(o.Pkg().Path(), l.Module.Path+"/") {
		return
	}
	l.listed[o] = true
	at := "go " + l.relative(o.Pkg()) + " " + o.Name()
	switch o := o.(type) {
	case *types.Const:
		l.add("%s const %s = %s", at, l.typeText(o.Type()), o.Val().ExactString())
	case *types.Var:
		l.add("%s var %s", at, l.typeText(o.Type()))
	case *types.Func:
		l.add("%s %s", at, l.typeText(o.Type()))
	case *types.TypeName:
		l.goType(at, o)
		l.goConstants(o)
	}
}

// goConstants lists the values of an enumeration.
func (l *lister) goConstants(of *types.TypeName) {
	scope := of.Pkg().Scope()
	for _, name := range scope.Names() {
		if c, ok := scope.Lookup(name).(*types.Const); ok && c.Type() == of.Type() {
			l.goName(c)
		}
	}
}

// follow lists the named types that t is made of.
func (l *lister) follow(t types.Type) {
	switch t := types.Unalias(t).(type) {
	case *types.Named:
		l.goName(t.Obj())
	case *types.Map:
		l.follow(t.Key())
		l.follow(t.Elem())
	case interface{ Elem() types.Type }:
		l.follow(t.Elem())
	case *types.Signature:
		for _, tuple := range []*types.Tuple{t.Params(), t.Results()} {
			for v := range tuple.Variables() {
				l.follow(v.Type())
			}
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
		// A further method breaks the implementations of other programs, so all names are on one line.
		var names []string
		closed := false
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
	for m := range all.Methods() {
		if !m.Obj().Exported() {
			continue
		}
		kind := "method"
		if ofValue.Lookup(nil, m.Obj().Name()) == nil {
			kind = "pointer method"
		}
		l.add("%s.%s %s %s", at, m.Obj().Name(), kind, l.typeText(m.Type()))
	}
}

// typeText writes a type without the names of parameters, on which no caller depends. It lists the types that it names.
func (l *lister) typeText(t types.Type) string {
	l.follow(t)
	s, ok := t.(*types.Signature)
	if !ok {
		return types.TypeString(t, l.relative)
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
		text += fmt.Sprintf("[%s %s]", p, types.TypeString(p.Constraint(), l.relative))
	}
	text += list(s.Params(), s.Variadic())
	if s.Results().Len() > 0 {
		text += " " + list(s.Results(), false)
	}
	return text
}

package schedule

import "slices"

// pools splits a view into one for each pool. No decision sees two pools, so no replica leaves its own.
//
// Only a mass outage is judged twice. A third of a small pool is not a third of the cluster, and a rack that takes a third
// of the cluster with it may have a single disk of some pool.
func (v View) pools(o Policy) []View {
	var names []string
	for i := range v.Servers {
		if name := v.Servers[i].Pool; !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	if len(names) < 2 {
		return []View{v}
	}
	v.outage = newPlanner(v, o, 0).waits
	parts := make([]View, len(names))
	for i, name := range names {
		parts[i] = v
		parts[i].Servers = slices.DeleteFunc(slices.Clone(v.Servers), func(s Server) bool { return s.Pool != name })
		parts[i].Copysets = slices.DeleteFunc(slices.Clone(v.Copysets), func(c Copyset) bool { return c.Pool != name })
	}
	return parts
}

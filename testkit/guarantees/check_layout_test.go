package guarantees

import (
	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/task"
	"github.com/opencurve/curve-nbd/gateway/volumetask"
)

// These checks show that a client follows the changes of where its volume's data are.

func flattenReachesWriter(c *cell) {
	m := c.machine()
	source := m.useClone()
	cl := m.attach(plain)
	must(c, cl.write(block("mine"), blockSize))
	m.flatten()
	must(c, errorOf(m.gateway.RemoveSnapshot(c.ctx, source)))
	c.wantAt(cl, "mine", blockSize)
	c.wantWorking(cl, "original")
}

func moveReachesWriter(c *cell) {
	m, cl := c.writer()
	m.move()
	c.want(cl, "mine")
	c.write(cl, "moved")
	c.machine().wantStored("moved")
}

func moveReachesClone(c *cell) {
	m := c.machine()
	source, _, _ := backend.SplitSnapshot(m.useClone())
	cl := m.attach(plain)
	must(c, cl.write(block("mine"), blockSize))
	must(c, m.runTask(func(s *volumetask.Service) (task.Task, error) { return s.StartMove(c.ctx, source, otherPool) }))
	c.wantAt(cl, "mine", blockSize)
	c.wantWorking(cl, "original")
}

// followedClone returns a gateway that holds a clone, and a client elsewhere that has read from the clone's source.
// The owner keeps one open throughout, because a new epoch would make the reader look the volume up anyway.
func followedClone(c *cell) (owner *machine, reader client, source string) {
	owner = c.machine()
	source = owner.useClone()
	h, err := owner.gateway.Open(c.ctx, c.volume)
	must(c, err)
	c.Cleanup(h.Release)
	reader = c.machine().attach(readOnly)
	c.want(reader, "original")
	return owner, reader, source
}

func flattenReachesReader(c *cell) {
	owner, reader, source := followedClone(c)
	owner.flatten()
	must(c, errorOf(owner.gateway.RemoveSnapshot(c.ctx, source)))
	c.want(reader, "original")
}

func moveReachesReader(c *cell) {
	owner, reader, _ := followedClone(c)
	owner.flatten()
	owner.trimAll()
	owner.move()
	c.want(reader, "")
}

func rollbackReachesReader(c *cell) {
	whileStopped := c.planStop()
	m := c.machine()
	snapshot := m.snapshot()
	m.fill("later")
	reader := m.attach(readOnly)
	c.want(reader, "later")
	whileStopped(m, func(other *machine) { must(c, other.rollBack(snapshot)) })
	c.want(reader, "original")
}

func rollbackOutdates(c *cell) {
	whileStopped := c.planStop()
	m := c.machine()
	snapshot := m.snapshot()
	cl := m.attach(plain)
	c.write(cl, "mine")
	whileStopped(m, func(other *machine) { must(c, other.rollBack(snapshot)) })
	c.wantFenced(cl)
	m.wantStored("original")
}

func growthHere(c *cell) { grow(c.writer()) }

func growthElsewhere(c *cell) {
	_, cl := c.writer()
	grow(c.machine(), cl)
}

func grow(operator *machine, cl client) {
	c := operator.cell
	must(c, errorOf(operator.gateway.ResizeVolume(c.ctx, c.volume, 2*c.kind.size)))
	must(c, cl.write(block("beyond"), c.kind.size))
	c.wantAt(cl, "beyond", c.kind.size)
}

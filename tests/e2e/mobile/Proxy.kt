import java.io.IOException
import java.net.InetAddress
import java.net.ServerSocket
import java.net.Socket
import java.util.concurrent.ConcurrentLinkedQueue
import java.util.concurrent.atomic.AtomicInteger
import java.util.concurrent.atomic.AtomicLong
import kotlin.concurrent.thread

/** The network path from the phones to a server on loopback. It counts traffic and injects faults. */
class Proxy : AutoCloseable {
    private val loopback = InetAddress.getLoopbackAddress()
    private val listener = ServerSocket(0, 50, loopback)
    private val sockets = ConcurrentLinkedQueue<Socket>()
    private val path = AtomicInteger()
    val address = "127.0.0.1:${listener.localPort}"
    val bytes = AtomicLong()
    val accepted = AtomicInteger()

    /** The number of connections that the phones have not closed. */
    val open = AtomicInteger()

    @Volatile var isDown = false

    /** A pause after every read, which limits the bandwidth. */
    @Volatile var delayMs = 0L

    /** Silently drops everything on the existing connections, even their closing. */
    fun blackHole() = path.incrementAndGet()

    fun forwardTo(port: Int) = thread(isDaemon = true) {
        untilClosed {
            while (true) {
                val phone = listener.accept()
                accepted.incrementAndGet()
                if (isDown) phone.close() else connect(phone, Socket(loopback, port))
            }
        }
    }

    private fun connect(phone: Socket, server: Socket) {
        val own = path.get()
        listOf(phone, server).onEach { it.tcpNoDelay = true }.forEach(sockets::add)
        open.incrementAndGet()
        thread(isDaemon = true) { copy(server, phone, own) }
        thread(isDaemon = true) {
            copy(phone, server, own)
            open.decrementAndGet()
        }
    }

    private fun copy(from: Socket, to: Socket, own: Int) {
        val buffer = ByteArray(16 shl 10)
        untilClosed {
            while (true) {
                val length = from.getInputStream().read(buffer)
                if (length < 0) break
                bytes.addAndGet(length.toLong())
                if (path.get() == own) to.getOutputStream().write(buffer, 0, length)
                if (delayMs > 0) Thread.sleep(delayMs)
            }
        }
        if (path.get() == own) to.close()
    }

    private fun untilClosed(work: () -> Unit) = try {
        work()
    } catch (_: IOException) {
        // The socket was closed.
    }

    override fun close() {
        listener.close()
        sockets.forEach(Socket::close)
    }
}

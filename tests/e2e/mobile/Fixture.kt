// A real node behind a proxy, the phones that join it, and assertions.

import kotlinx.coroutines.delay
import kotlinx.coroutines.withTimeout
import quorate.Config
import quorate.QuorateException
import quorate.QuorateNode
import quorate.Store
import java.io.File
import java.nio.file.Files

const val PATIENCE_MS = 30_000L

class Fixture {
    val home: File = Files.createTempDirectory("quorate-mobile").toFile()
    val proxy = Proxy()
    private val phones = mutableListOf<QuorateNode>()
    private val command = listOf(System.getenv("QUORATE"), "--data", "$home/server")
    private val server = ProcessBuilder(
        command + listOf("--json", "up", "--listen", "127.0.0.1:0", "--advertise", proxy.address, "--http", "off"),
    ).redirectError(File(home, "server.log")).start()

    val serverPort: Int

    init {
        val banner = server.inputReader().readLine() ?: error(File(home, "server.log").readText())
        serverPort = field(banner, "listens").substringAfterLast(':').toInt()
        proxy.forwardTo(serverPort)
    }

    /** Runs a command on the server, and returns its output unless it fails. */
    fun tryRun(vararg args: String, input: ByteArray = ByteArray(0)): ByteArray? {
        val process = ProcessBuilder(command + args).redirectError(File(home, "command.log")).start()
        process.outputStream.use { it.write(input) }
        return process.inputStream.readBytes().takeIf { process.waitFor() == 0 }
    }

    fun cli(vararg args: String, input: ByteArray = ByteArray(0)): String {
        val output = tryRun(*args, input = input) ?: error("${args.toList()}: ${File(home, "command.log").readText()}")
        return output.decodeToString().trim()
    }

    fun invite(id: String) = field(cli("--json", "invite", id), "ticket")

    fun config(name: String = "phone") = Config(directory = "$home/$name")

    suspend fun open(config: Config = config()) = QuorateNode.open(config).also(phones::add)

    suspend fun joined(config: Config = config()) = open(config).also { it.join(invite(it.id())) }

    fun copy(from: String, to: String) =
        equal(0, ProcessBuilder("cp", "-a", from, to).directory(home).start().waitFor())

    fun checkNoFork(store: String = "main") {
        val status = cli("--store", store, "--json", "status")
        check("\"forks\":[]" in status) { status }
    }

    suspend fun close() {
        phones.forEach { it.shutdown() }
        server.destroyForcibly().waitFor()
        proxy.close()
        home.deleteRecursively()
    }
}

fun field(json: String, name: String) = Regex("\"$name\":\"([^\"]*)\"").find(json)!!.groupValues[1]

suspend fun Store.put(key: String, text: String) = put(key, text.toByteArray())

suspend fun Store.text(key: String) = getBytes(key)?.decodeToString()

suspend fun QuorateNode.syncFully() = sync().also { check(it.complete) { it } }

fun <T> equal(expected: T, actual: T) = check(expected == actual) { "expected $expected, but got $actual" }

inline fun <reified E : QuorateException> fails(mentioning: String = "", call: () -> Unit) {
    val error = runCatching(call).exceptionOrNull()
    check(error is E && mentioning in error.message!!) { "expected ${E::class.java} ($mentioning), but got $error" }
}

suspend fun eventually(what: String, condition: suspend () -> Boolean) {
    val deadline = System.nanoTime() + PATIENCE_MS * 1_000_000
    while (!condition()) {
        check(System.nanoTime() < deadline) { "timed out waiting until $what" }
        delay(100)
    }
}

/** Runs `work`, and prints how long it took. */
suspend fun <T> timed(what: String, limitMs: Long = PATIENCE_MS, work: suspend () -> T): T {
    val started = System.nanoTime()
    return withTimeout(limitMs) { work() }.also { println("  $what: ${(System.nanoTime() - started) / 1_000_000} ms") }
}

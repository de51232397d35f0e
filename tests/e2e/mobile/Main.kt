// Runs the tests that the arguments name, or all of them.

import kotlinx.coroutines.Dispatchers
import kotlinx.coroutines.runBlocking
import kotlinx.coroutines.withTimeout
import kotlin.system.exitProcess

private const val TEST_TIMEOUT_MS = 600_000L

private val tests: Map<String, suspend Fixture.() -> Unit> = mapOf(
    "data" to { dataTypes() },
    "paging" to { paging() },
    "conflicts" to { conflicts() },
    "blobs" to { blobs() },
    "stores" to { secondaryStores() },
    "encryption" to { encryption() },
    "bad-input" to { badInput() },
    "watch" to { watch() },
    "passive-watch" to { passiveWatch() },
    "threads" to { threads() },
    "network" to { networkChange() },
    "idle" to { idleness() },
    "restore" to { restore() },
    "restore-only-phone" to { restoreOfTheOnlyPhone() },
    "moved-server" to { movedServer() },
    "removal" to { removal() },
    "kill" to { kills() },
)

fun main(args: Array<String>) {
    if (args.firstOrNull() == "--writer") return runBlocking { writeUntilKilled(args[1], args[2], args[3]) }
    val names = args.toList().ifEmpty { tests.keys }
    require(tests.keys.containsAll(names)) { "the tests are: ${tests.keys.joinToString(" ")}" }
    val failed = names.filterNot(::passes)
    println("${names.size - failed.size} of ${names.size} tests passed")
    exitProcess(if (failed.isEmpty()) 0 else 1)
}

private fun passes(name: String): Boolean = runBlocking(Dispatchers.IO) {
    val started = System.nanoTime()
    val fixture = Fixture()
    val result = runCatching { withTimeout(TEST_TIMEOUT_MS) { tests.getValue(name)(fixture) } }
    fixture.close()
    println("${if (result.isSuccess) "ok" else "FAILED"}: $name (${(System.nanoTime() - started) / 1_000_000} ms)")
    result.onFailure { it.printStackTrace(System.out) }.isSuccess
}

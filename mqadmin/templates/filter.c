/* Which messages the consumers get. A filter is a pure function of the message and its parameters. */
#include "minimq_filter.h"

#define TEXT(literal) literal, sizeof literal - 1

/* Whether the body begins with the parameter `prefix`, if there is one.
 * A filter without any call of minimq_body is faster, because the broker then sends it no bodies. */
static int has_prefix(void) {
    static char prefix[4096], body[4096]; /* no parameter is longer */
    int32_t length = minimq_parameter(TEXT("prefix"), prefix, sizeof prefix);
    if (length == MINIMQ_ABSENT)
        return 1;
    if (length > (int32_t)sizeof body || minimq_body(0, body, length) != length)
        return 0;
    for (int32_t at = 0; at < length; at++)
        if (body[at] != prefix[at])
            return 0;
    return 1;
}

int32_t filter(void) {
    double least = 100, price = 0;
    char region[2];
    minimq_parameter_f64(TEXT("least"), &least);
    if (minimq_property(TEXT("region"), region, sizeof region) != 2 || region[0] != 'E' || region[1] != 'U')
        return 0;
    return minimq_property_f64(TEXT("price"), &price) == 0 && price >= least && has_prefix();
}
